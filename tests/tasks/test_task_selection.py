"""`task list`, `cancel` and `retry` by name, state and age."""
# ruff: noqa: F811 - fixtures

import io
import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from rmqcluster.cli import questions
from rmqcluster.tasks import Tasks
from rmqcluster.tasks.protocol.task_ids import positional_of
from rmqcluster.tasks.storage import selection
from rmqcluster.tasks.storage.selection import TaskFilter
from tests.support.application_rig import add, filled, finish, server, tasks, typed, url_of  # noqa: F401

HELLO = TaskFilter(["hello"])


def waiting(tasks):
    rows = tasks.rows("select id, payload from task where state = 'waiting' order by number")
    return {row["id"]: row["payload"].decode() for row in rows}


def cancelled(tasks):
    return [row["id"] for row in tasks.rows("select id from task where cancel_by is not null")]


def test_a_listed_task_matches_every_filter(tasks, typed, filled):
    def listed(*words):
        return [row["id"] for row in json.loads(typed("list", "--json", *words)[1])]

    old, failed, other = tasks.submit("hello"), tasks.submit("hello"), tasks.submit(add, 1)
    finish(filled, [failed], "failed")
    filled.query(f"update task set submitted_at = now() - interval '2 days' where id = '{old}'")

    assert listed() == listed("--name=hello", "--name=add", "--state=FAILED", "--state=waiting") == [other, failed, old]
    assert listed("--name=hello", "--state=waiting") == listed("--older-than=1d", "--newer-than=3d") == [old]
    assert listed("--name=hello", "--newer-than=1d") == listed("--name=hello", "--limit=1") == [failed]


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("cancel", "give either"),
        ("retry abcd --name=hello", "give either"),
        ("cancel --name=", "there is no task ''"),
        ("cancel --name=hel%", "there are: add"),
        ("cancel --state=failed", "cannot be cancelled"),
        ("retry --state=succeeded", "cannot be retried"),
        ("cancel --older-than=2h --newer-than=1h", "swap them"),
        ("cancel --older-than=-1", "not in the range"),
    ],
)
def test_a_mistaken_selection_is_refused(tasks, typed, words, error):
    tasks.submit("hello")
    code, _, err = typed(*words.split(), "--yes")
    assert (code != 0, error in err, cancelled(tasks)) == (True, True, [])


def test_nothing_changes_with_plan_or_without_consent(tasks, typed, filled, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    failed, task = tasks.map("hello", "ab")
    finish(filled, [failed], "failed")
    for verb, allowed, refused in (("cancel", task, failed), ("retry", failed, task)):
        assert json.loads(typed(verb, "--older-than=0", "--plan", "--json")[1])["selected"] == 1
        assert typed(verb, "--name=hello")[0] != 0
        assert typed(verb, allowed, "--plan")[0] == 0 != typed(verb, refused, "--plan")[0]
    assert (list(waiting(tasks)), cancelled(tasks)) == ([task], [])


def test_only_tasks_that_were_counted_and_still_match_are_cancelled(tasks, typed, filled, monkeypatch):
    def while_asking(*_, **__):
        tasks.submit("hello")
        finish(filled, [ends])
        filled.query(f"update task set state = 'running' where id = '{starts}'")

    stays, starts, ends = tasks.map("hello", "abc")
    monkeypatch.setattr(questions, "confirm", while_asking)
    lines = typed("cancel", "--state=waiting")[1].splitlines()
    assert lines == ["3 tasks to cancel", "  hello: 3 waiting", "1 task cancelled; 2 no longer qualified"]
    assert cancelled(tasks) == [stays]


def test_a_repeated_retry_submits_no_task_twice(tasks, typed, filled):
    def retry(*words):
        document = json.loads(typed("retry", "--name=hello", "--yes", "--json", *words)[1])
        return document["retried"], document["left_out"]["already_retried"]

    *failed, unwanted = tasks.map("hello", "abcd")
    finish(filled, failed, "failed")
    finish(filled, [unwanted], "cancelled")
    by_id = tasks.retry(failed[0])
    assert [retry(), retry()] == [(2, 1), (0, 3)]
    assert [line["after"] for line in tasks.look(by_id)["history"]] == ["waiting"]

    finish(filled, [by_id], "failed")
    assert retry("--state=failed", "--state=cancelled") == (2, 3)
    tasks.retry(failed[1])  # by its id, as often as the operator likes
    assert "".join(waiting(tasks).values()) == "bcdab"


def test_a_retry_knows_which_arguments_were_given_by_position(tasks, filled):
    finish(filled, [tasks.submit(add, 1, 2), tasks.submit(add, a=1)], "failed")
    tasks.retry_selected(tasks.select_to_retry(TaskFilter(["add"])))
    assert list(map(positional_of, waiting(tasks))) == [2, 0]


def test_applications_that_retry_at_once_submit_each_task_once(tasks, filled, monkeypatch):
    monkeypatch.setattr(selection, "AT_ONCE", 7)
    finish(filled, tasks.map("hello", map(str, range(50))), "failed")
    filled.query("create role web login password 'web'")
    tasks.grant("web")
    with Tasks(url_of(filled, "web", "web")) as web, ThreadPoolExecutor() as threads:
        assert sum(threads.map(web.retry_selected, [web.select_to_retry(HELLO)] * 3)) == len(waiting(tasks)) == 50
        assert web.cancel_selected(web.select_to_cancel(HELLO)) == 50


@pytest.mark.slow
def test_200_000_tasks_are_retried_and_cancelled(tasks, typed, filled):
    filled.query("""
        insert into task (id, definition, payload, priority, submitted_by, state, finished_at)
        select gen_random_uuid(), 'hello', '', 'normal', 'test', 'failed', now() from generate_series(1, 200000)""")
    assert "200000 tasks retried" in typed("retry", "--name=hello", "--yes")[1]
    assert "no task to retry" in typed("retry", "--name=hello", "--yes")[1]
    assert "200000 tasks cancelled" in typed("cancel", "--name=hello", "--yes")[1]
