"""A member's page and the command `status` say the same about one reading of Redis."""

from dataclasses import replace
from html import escape
from pathlib import Path

import pytest
import redis

from rmqcluster.base.commands import Shell
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.hosting import RELEASES, Hosting
from rmqcluster.cluster.core.model import ChangeNote, Lease, Policy, View
from rmqcluster.cluster.status.demo_advice import StoppedParts, with_start_commands
from rmqcluster.cluster.status.model import Sources, Verdict
from rmqcluster.cluster.status.summary import summarise
from rmqcluster.cluster.status.text import status_text
from rmqcluster.cluster.store import codec, fields
from rmqcluster.cluster.store.trouble import translated
from rmqcluster.deploy.rollout.survey import survey_of
from rmqcluster.errors import StoreUnavailable, StoreUnreachable
from rmqcluster.supervisor.api import operator_shell
from rmqcluster.supervisor.api.document import status_of
from rmqcluster.supervisor.api.page.document import login_url_of, page_html
from tests.support.builders import scenes
from tests.support.builders.status_builder import said, store

NODES = ONE, TWO, THREE = [f"rmq{number}@localhost" for number in (1, 2, 3)]
UNFINISHED = "since 2026-03-01 12:17:01Z: ann@laptop began a rolling restart"
HOST_IDS = {Hosting.DEMO: "demo-host1", Hosting.SWARM: f"manager1:{'a' * 25}", Hosting.SSH: "mq1", Hosting.HOSTS: "mq1"}


@pytest.fixture(params=HOST_IDS, ids=lambda hosting: hosting.name)
def hosting(request, monkeypatch):
    if request.param is Hosting.SSH:
        monkeypatch.setattr(operator_shell, "_SOURCE", Path(RELEASES, "1.0.0-abc/rmqcluster/supervisor/api"))
    monkeypatch.setattr(operator_shell, "_demo_shell", lambda _: shell_for(Hosting.DEMO))
    return request.param


def shell_for(hosting):
    return Shell(option="--demo" if hosting is Hosting.DEMO else "", hosting=hosting)


def reading(hosting, running=NODES, unfinished=None, **changes):
    seen = View(frozenset(NODES), frozenset(running))
    announced = {node: said(node, seen, host=HOST_IDS[hosting]) for node in running}
    announced[ONE] = replace(announced[ONE], unfinished_rollout=unfinished)
    return store(announced, master=ONE, lease=Lease(ONE, f"i-{ONE}", 14), at=scenes.NOW, **changes)


def settings_of_two(hosting):
    """The page is that of a member without the lease."""
    return replace(scenes.settings(), node=TWO, host_id=HOST_IDS[hosting], http_login_port=15681)


def of_page(hosting, view):
    snapshot = scenes.snapshot()
    observation = replace(snapshot.observation, me=TWO, store=view)
    snapshot = replace(snapshot, observation=observation, said=view.announcements[TWO])
    return status_of(snapshot, scenes.NOW, settings_of_two(hosting))


def of_command(hosting, view):
    sources = Sources(Policy(), view, operator_shell=shell_for(hosting))
    stopped = StoppedParts(frozenset(NODES) - view.announcements.keys(), redis=False)
    return summarise(with_start_commands(sources, stopped) if hosting is Hosting.DEMO else sources)


def words_of(status):
    return status.headline, status.reasons, status.notes, status.next, status.do


def test_both_give_the_same_command_for_a_lost_member(hosting):
    view = reading(hosting, running=(ONE, TWO))
    page = of_page(hosting, view)

    assert words_of(page) == words_of(of_command(hosting, view))
    assert ("systemctl start" in str(page.do)) is (hosting is Hosting.HOSTS)


@pytest.mark.parametrize("hosting", [Hosting.DEMO], indirect=True)
@pytest.mark.parametrize(
    ("error", "advice"),
    [
        (redis.ConnectionError("Connection refused"), "start it: rmqcluster --demo up"),
        (redis.TimeoutError(), "check that it runs and is not overloaded"),
        (redis.BusyLoadingError("Redis is loading the dataset in memory"), "wait"),
    ],
)
def test_the_demos_page_advises_starting_redis_only_if_nothing_listens(hosting, error, advice):
    with pytest.raises(StoreUnavailable) as raised, translated("redis:6379"):
        raise error
    snapshot = scenes.snapshot(store=None)
    is_unreachable = isinstance(raised.value, StoreUnreachable)
    observation = replace(snapshot.observation, store_fix=raised.value.fix, store_unreachable=is_unreachable)

    page = status_of(replace(snapshot, observation=observation), scenes.NOW, settings_of_two(hosting))

    assert f"Redis: {advice}" in page.do


def test_both_show_an_unfinished_rollout(hosting):
    view = reading(hosting, unfinished=UNFINISHED)
    page, command = of_page(hosting, view), of_command(hosting, view)

    assert words_of(page) == words_of(command)
    assert (command.verdict, command.as_json()["unfinished_rollout"]) == (Verdict.HEALTHY, UNFINISHED)
    assert [advised.words for advised in command.do[0].commands] == ["up --plan", "up"]
    assert f"UNFINISHED {UNFINISHED}" in status_text(command)
    assert page_html(page, TWO, (), 3, 0, outside=False).count(escape(UNFINISHED)) == 1


def test_a_lost_member_is_advised_on_before_an_unfinished_rollout():
    found = of_command(Hosting.DEMO, reading(Hosting.DEMO, running=(ONE, TWO), unfinished=UNFINISHED))

    assert [found.do[position].commands[0].words for position in (0, -1)] == ["start 3", "up --plan"]


def test_a_rollout_that_runs_hides_the_unfinished_one_that_it_continues():
    view = reading(Hosting.SWARM, unfinished=UNFINISHED, change=ChangeNote("up: step 1 of 2"))

    assert "UNFINISHED" not in status_text(of_command(Hosting.SWARM, view))
    assert survey_of(Sources(Policy(), view)).has_unfinished_rollout


def test_the_unfinished_rollout_comes_through_redis():
    announced = said(ONE, unfinished_rollout=UNFINISHED, http=None, management=None)
    stored = codec.sign("announcement", announced, None, Secret("cookie"))

    assert codec.unsigned(stored, fields.announcement).unfinished_rollout == UNFINISHED


def test_only_plain_hosts_link_to_each_others_login_ports(hosting):
    url = login_url_of(settings_of_two(hosting), of_page(hosting, reading(hosting)))

    assert bool(url) is (hosting in (Hosting.SSH, Hosting.HOSTS))
