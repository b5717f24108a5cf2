"""Warnings in `status`, `top`, `health`, `doctor`, `queues` and the log of `monitor`."""

import json
from dataclasses import replace
from unittest.mock import Mock

import pytest

from rmqcluster.cli import terminal
from rmqcluster.cli.session import Session
from rmqcluster.cli.watch import queues
from rmqcluster.cluster.core.workload.report import STALE_SECONDS, Gauge, MemberGauges, WorkloadReport
from rmqcluster.cluster.status.queue_problems import queues_of
from rmqcluster.operate import doctor_checks
from rmqcluster.operate.queue_listing import QueueListing
from rmqcluster.operate.status_sources import read_status
from rmqcluster.supervisor.run.monitor import HealthLog
from tests.cli.cli_bench import NODES, Bench, Run
from tests.support.builders.shown_reports import HOSTILE, NO_LINKS, hostile, quiet, troubled
from tests.support.terminal import Terminal

pytestmark = pytest.mark.redis
SUMMARY = "warnings: 2 (alarm, connections). See: "


def publish(bench: Bench, report: WorkloadReport | None, age_seconds: float = 0.0) -> None:
    bench.form()
    if report:
        bench.store(NODES[0]).write_workload(report, age_seconds)


def test_status_names_the_culprit_and_has_something_to_do(bench: Bench, run: Run) -> None:
    publish(bench, troubled())
    lines = run("status")[1].splitlines()

    assert lines[0] == "HEALTHY  3 of 3 members serve. 2 warnings."
    assert "DO   follow the remedy of each warning" in lines
    assert "  It is billing, at 10.0.1.17." in lines
    assert any(line.endswith("rmqcluster messages peek --vhost /fog -- invoices") for line in lines)


@pytest.mark.parametrize(
    ("report", "age_seconds", "code"),
    [
        (quiet(), 0, 0),
        (replace(quiet(), unchecked=(NO_LINKS,)), 0, 0),
        (troubled(), 0, 1),
        (quiet(), STALE_SECONDS + 1, 1),
        (None, 0, 1),
    ],
    ids=["quiet", "partly checked", "warnings", "stale", "no report"],
)
def test_warnings_fail_the_status_only_on_request(bench: Bench, run: Run, monkeypatch, report, age_seconds, code):
    monkeypatch.setattr(terminal, "watch", lambda read, *_, **__: read()[0])
    publish(bench, report, age_seconds)

    assert run("status")[0] == 0
    assert [run("status", "--fail-on-warning", *more)[0] for more in ([], ["--json"], ["--watch"])] == [code] * 3


def test_failing_on_warnings_never_lowers_the_exit_code(run: Run) -> None:
    assert run("status", "--fail-on-warning")[0] == 2


def test_health_adds_a_line_and_a_field(bench: Bench, run: Run) -> None:
    publish(bench, None)
    before, unknown = run("health")[1], json.loads(run("health", "--json")[1])
    publish(bench, troubled())
    code, text, _ = run("health")

    assert (code, unknown["warnings"]) == (0, None)
    assert text.startswith(before + SUMMARY)
    assert json.loads(run("health", "--json")[1]) == unknown | {"warnings": 2}


@pytest.mark.parametrize(("report", "levels"), [(troubled(), ["warn"] * 2), (quiet(), ["ok"]), (None, ["unknown"])])
def test_doctor_finds_warnings(bench: Bench, run: Run, monkeypatch, report, levels) -> None:
    monkeypatch.setattr(doctor_checks, "_resolve", lambda _: "127.0.0.1")
    publish(bench, report)
    findings = json.loads(run("doctor", "--json")[1])

    assert [finding["level"] for finding in findings if finding["about"] == "workload"] == levels


def test_a_queue_with_a_warning_is_among_the_problems(bench: Bench, run: Run, monkeypatch) -> None:
    replicas = {"type": "quorum", "leader": NODES[0], "members": list(NODES), "online": list(NODES)}
    rows = [{"vhost": vhost, "name": "invoices", **replicas} for vhost in ("/fog", "other")]
    monkeypatch.setattr(queues, "list_queues", lambda *_: QueueListing(queues_of(rows), 0))
    publish(bench, troubled())
    code, text, remarks = run("queues", "--problems")
    [row] = json.loads(run("queues", "--problems", "--json")[1])

    assert (code, row["vhost"], row["problem"], row["warnings"]) == (0, "/fog", "", ["alarm"])
    assert text.endswith("warning: alarm\n")
    assert remarks.startswith(SUMMARY)


def test_a_stuck_queue_is_among_the_problems(bench: Bench, run: Run, monkeypatch) -> None:
    replicas = {"type": "quorum", "leader": NODES[0], "members": list(NODES), "online": list(NODES)}
    rows = [{"vhost": vhost, "name": "invoices", **replicas} for vhost in ("/fog", "other")]
    monkeypatch.setattr(queues, "list_queues", lambda *_: QueueListing(queues_of(rows), 0))
    bench.form()
    store = bench.store(NODES[0])
    view = store.snapshot()
    announcements = {node: replace(said, stuck_queues=("other invoices",)) for node, said in view.announcements.items()}
    monkeypatch.setattr(type(store), "snapshot", lambda _: replace(view, announcements=announcements))
    [row] = json.loads(run("queues", "--problems", "--json")[1])

    assert (row["vhost"], row["problem"]) == ("other", "STUCK: a replica makes no progress")


def test_top_prints_once_without_a_terminal(bench: Bench, run: Run) -> None:
    publish(bench, troubled(), 61)
    code, text, _ = run("top")
    lines = [" ".join(line.split()) for line in text.splitlines()]

    assert code == 0
    assert lines[0].startswith("measured 1m")
    assert lines[1].startswith(SUMMARY)
    assert "a 4.4 GiB/2.0 GiB 380.0 MiB/1.0 GiB 10% 2% 12m00s (disk)" in lines
    assert "billing 10.0.1.17 3 1800 ? 352 0" in lines
    assert "/fog invoices 412000 0 ? 352 0 0.5 ? alarm" in lines


@pytest.mark.parametrize("report", [None, troubled()], ids=["no report", "stale"])
def test_top_shows_no_old_figures(bench: Bench, run: Run, report: WorkloadReport | None) -> None:
    publish(bench, report, STALE_SECONDS + 1)
    (code, text, _), (json_code, document, _) = run("top"), run("top", "--json")

    assert (code, json_code) == (69, 69)
    assert text.splitlines()[-1].startswith("not checked for any warning")
    assert not json.loads(document)["queues"]


def test_top_shows_a_limit_that_is_reached_and_a_member_that_is_unknown(bench: Bench, run: Run) -> None:
    publish(
        bench, replace(quiet(), members=(MemberGauges("rabbit@a", Gauge(1, 2), Gauge(3, 2)), MemberGauges("rabbit@b")))
    )
    *_, full, unknown = run("top")[1].splitlines()

    assert full.endswith("now (disk), now (memory)")
    assert unknown.split() == ["b", *"?????"]


def test_names_cannot_control_the_terminal(bench: Bench, run: Run) -> None:
    publish(bench, hostile())
    for text in (run("top")[1], run("status")[1]):
        assert "\\x1b[2J" in text
        assert text.replace("\n", "").isprintable()
    assert json.loads(run("top", "--json")[1])["queues"][0]["name"] == HOSTILE


@pytest.mark.slow
def test_top_refreshes_on_a_terminal(bench: Bench) -> None:
    publish(bench, quiet())
    with Terminal("-m", "rmqcluster", "top") as screen:
        screen.until("DISK FREE")
        publish(bench, troubled())
        screen.until("invoices")
        screen.type("q")
        assert screen.end() == 0


def test_the_monitor_logs_a_warning_once_despite_new_figures_and_outages(bench: Bench) -> None:
    publish(bench, troubled())
    journal, status = Mock(), read_status(Session())
    log = HealthLog(journal)
    later = replace(troubled(), warnings=tuple(replace(warning, text="more") for warning in troubled().warnings))
    for report in (troubled(), later, None, None, later):
        log.warnings(replace(status, workload=report))
    headings = [call.args[0].split()[:2] for call in journal.say.call_args_list if not call.args[0].startswith(" ")]

    assert headings == [["WARNING", "alarm,"], ["WARNING", "connections,"], ["not", "checked"], ["all", "kinds"]]


@pytest.mark.parametrize(
    ("report", "is_complete"),
    [
        (None, False),
        (quiet().outdated("no sample"), False),
        (replace(troubled(), omitted=1), False),
        (replace(quiet(), unchecked=(NO_LINKS,)), True),
    ],
)
def test_an_unchecked_queue_is_not_shown_as_fine(bench: Bench, run: Run, monkeypatch, report, is_complete) -> None:
    rows = [{"vhost": "/fog", "name": "mail", "type": "quorum"}]
    monkeypatch.setattr(queues, "list_queues", lambda *_: QueueListing(queues_of(rows), 0))
    publish(bench, report)

    [row] = json.loads(run("queues", "--json")[1])
    assert (row["warnings"], row["warnings_complete"]) == ([], is_complete)


@pytest.mark.parametrize("members", [(), (MemberGauges("rabbit@a"),)])
def test_top_fails_on_a_fresh_report_without_figures(bench: Bench, run: Run, members) -> None:
    publish(bench, replace(quiet().outdated("no sample"), members=members))

    assert (run("top")[0], run("top", "--json")[0]) == (69, 69)
