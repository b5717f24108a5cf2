"""The demo as a rollout's platform. Its supervisors are real processes that do nothing, or fail on request."""

# ruff: noqa: F811 - fixtures
import json
import re
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster import __version__
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.cli.main import run
from rmqcluster.deploy.demo import acts, backups, change, layout, node, passed_on, setups, state, tasks, tls
from rmqcluster.deploy.demo.platform import SECRETS, DemoPlatform
from rmqcluster.deploy.rollout import planner
from rmqcluster.deploy.rollout.loop import request_restart
from rmqcluster.deploy.rollout.model import Intent, Observed, StepKind, Underway
from rmqcluster.deploy.rollout.survey import unanswered
from rmqcluster.errors import ConfigurationError, OperationRefused
from tests.deploy.demo.platform_rig import (
    rig,  # noqa: F401 - a fixture
)
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.receivers import Webhook


def begin(platform, name):
    seat = platform.observe().seat(name)
    platform.remember(Intent(underway={name: Underway(seat.revision, seat.instance, reversible=True)}))


def test_the_record_of_an_earlier_release_opens_and_only_the_release_differs(rig):
    file = rig.directory / layout.STATE_FILE
    record = json.loads(file.read_text())
    for name in ("removed", "intent", "tasks_stopped", "tasks_size", "tls", "redis_tls", "redis_tls_port", "tasks_tls"):
        del record[name]
    for one in record["nodes"]:
        del one["setup"], one["previous"], one["amqps_port"], one["management_tls_port"], one["release"]
    del record["redis"]["release"], record["epmd"]["release"]
    file.write_text(json.dumps(record))
    before = rig.platform(agreed=False).observe()

    expected = True, (f"rmqcluster: an earlier release -> {__version__}",), "4.1.3"
    assert [(one.deployed, one.differences, one.version) for one in before.seats[:3]] == [expected] * 3
    assert rig.platform().observe() == before
    assert (rig.directory / setups.PLUGINS).read_text() == setups.DEFAULT_PLUGINS
    assert json.loads(file.read_text())["format"] == 1


def test_a_member_of_another_release_differs_until_it_is_restarted(rig, monkeypatch):
    monkeypatch.setattr(change, "_validated", lambda *_: (["refused by this release"], []))
    assert change.checked(rig.demo, rig.wanted()).refusals == ()
    state.save(rig.demo.with_node(replace(rig.demo.node(1), release="0.0.1")))
    assert change.checked(rig.demo, rig.wanted()).refusals == ("refused by this release",)
    platform = rig.platform()
    differences = [one.differences for one in platform.observe().seats[:3]]
    assert differences == [(f"rmqcluster: 0.0.1 -> {__version__}",), (), ()]
    platform.deploy(["rmq1"])
    assert rig.platform().observe().seat("rmq1").differences == ()


def test_an_edit_since_an_earlier_release_started_is_rolled_out_with_no_way_back(rig):
    rig.edit("heartbeat = 30")
    rig.platform()
    platform = rig.platform()
    seat = platform.observe().seat("rmq1")
    assert (seat.differences, seat.version) == (("rabbitmq.conf: edited since the start",), None)
    platform.deploy(["rmq1"])
    assert platform.observe().seat("rmq1").differences == ()


def test_nothing_is_written_before_the_operator_has_agreed(rig):
    before = rig.files()
    platform = rig.platform(agreed=False, size=5, version="4.2.5")
    platform.remember(Intent(spread=True))
    found = platform.observe()
    assert (found.size, found.version, found.intent.spread) == (5, "4.2.5", True)
    assert rig.files() == before


def test_a_change_reaches_only_the_member_that_is_deployed(rig):
    rig.platform()
    rig.edit("heartbeat = 30")
    platform = rig.platform(size=5, version="4.2.5")
    before = platform.observe().seat("rmq2")
    platform.deploy(["rmq2"])
    after = platform.observe().seat("rmq2")

    assert "rabbitmq.conf: heartbeat 60 -> 30" in before.differences
    assert (after.differences, after.size, after.version, after.runs) == ((), 5, "4.2.5", True)
    assert after.revision != before.revision
    assert after.instance != before.instance
    assert "SIGTERM" in rig.log(2)
    assert rig.runs_on(2) == ("heartbeat = 30", 5, "4.2.5")
    assert rig.runs_on(1) == ("heartbeat = 60", 3, "4.1.3")
    assert rig.platform().observe() == platform.observe()  # the next command asks for nothing, and continues


def test_a_killed_member_is_not_deployed_and_one_that_exits_has_failed(rig):
    rig.platform()
    node.kill(rig.demo, 2)
    rig.edit("this fails")
    platform = rig.platform()
    assert not platform.observe().seat("rmq2").deployed

    platform.deploy(["rmq2"])
    failure = wait_until(lambda: platform.observe().seat("rmq2").failure, PATIENCE_SECONDS, "it has exited")
    assert failure.endswith("supervisor.log:\n  | this fails")  # nothing of its earlier runs
    assert not rig.platform().observe().seat("rmq2").deployed


def test_a_restart_first_starts_a_member_that_was_killed_meanwhile(rig):
    restarting = DemoPlatform(rig.demo, None, rig.owner, print)
    request_restart(restarting)
    node.kill(rig.demo, 3)
    first, *others = planner.steps(Observed(restarting.observe(), unanswered("not asked")))

    assert (first.kind, first.names) == (StepKind.DEPLOY, ("rmq3",))
    assert [step.names for step in others] == [("rmq1",), ("rmq2",)]


def test_start_leaves_a_member_to_the_change_that_holds_the_lock(rig, monkeypatch):
    awaited, changing = [], rig.platform()
    monkeypatch.setattr(acts.watch, "await_members", lambda demo, numbers, *_, **__: awaited.append(numbers))
    node.kill(rig.demo, 3)
    with acts.exclusive(rig.directory):
        acts.start_or_await(rig.directory, 3, lambda _waiting: changing.deploy(["rmq3"]))

    assert awaited == [[3]]
    assert rig.demo.node(3).supervisor == changing.demo.node(3).supervisor


def test_a_rollback_restores_what_ran_before_the_first_attempt(rig):
    rig.platform()
    for line in ("this fails", "this fails too"):
        rig.edit(line)
        platform = rig.platform()
        begin(platform, "rmq1")
        platform.deploy(["rmq1"])
    platform.roll_back("rmq1")

    assert rig.runs_on(1) == ("heartbeat = 60", 3, "4.1.3")
    assert platform.observe().seat("rmq1").runs
    assert len(list(rig.demo.node_directory(1).glob("setups/*"))) == 1


def test_a_restart_keeps_the_files(rig):
    rig.platform()
    rig.edit("heartbeat = 30")
    platform = DemoPlatform(rig.demo, None, rig.owner, print)
    platform.commit()
    before = platform.observe().seat("rmq1")
    platform.deploy(["rmq1"])
    assert platform.observe().seat("rmq1").revision != before.revision
    assert rig.runs_on(1)[0] == "heartbeat = 60"


def test_a_supervisor_that_was_never_recorded_is_stopped_first(rig):
    unrecorded = rig.demo.node(1).supervisor
    state.save(rig.demo.with_node(replace(rig.demo.node(1), supervisor=None)))
    rig.platform().deploy(["rmq1"])
    assert not unrecorded.is_alive()


def test_removed_members_return_with_their_ports_and_directories(rig):
    rig.platform(size=5).deploy(["rmq4", "rmq5"])
    grown = rig.demo
    assert len(grown.ports()) == 3 + 5 * 4
    node.kill(grown, 5)
    platform = rig.platform(size=3)
    platform.remove(["rmq4"])
    platform.tidy()
    assert [one.number for one in rig.demo.nodes] == [1, 2, 3]
    assert not grown.node(4).is_up
    assert (grown.node_directory(4) / "mnesia").is_dir()

    rig.platform(size=5).deploy(["rmq5", "rmq4"])
    assert [one.amqp_port for one in rig.demo.nodes] == [one.amqp_port for one in grown.nodes]
    assert rig.demo.removed == ()


def test_a_member_that_leaves_keeps_its_size(rig):
    rig.platform(size=1).deploy(["rmq1", "rmq3"])
    assert [rig.runs_on(number)[1] for number in (1, 3)] == [1, 3]


@pytest.mark.parametrize(
    ("wishes", "back"),
    [
        ({}, ""),
        ({"size": 5}, "rmqcluster --demo up --nodes 3"),
        ({"size": 1, "version": "4.2.5"}, "rmqcluster --demo up --nodes 3 --rabbitmq 4.1"),
    ],
)
def test_an_unfinished_change_can_be_withdrawn(rig, wishes, back):
    assert change.way_back(rig.platform(**wishes).demo) == back


def test_tasks_follow_the_size_and_the_wish(rig):
    def companion(**wishes):
        return [(one.wanted, *one.differences) for one in rig.platform(**wishes).observe().companions if not one.early]

    assert companion() == []
    assert companion(with_tasks=True) == [(True, "not running: postgres, scheduler, worker1, worker2")]
    running = state.ServiceState(0, rig.demo.node(1).supervisor)
    state.save(replace(rig.demo, tasks=dict.fromkeys(tasks.missing(rig.demo), running)))
    assert companion(with_tasks=True) == [(True, f"rmqcluster: an earlier release -> {__version__}")]
    updated = dict.fromkeys(("scheduler", *tasks.WORKERS), replace(running, release=__version__))
    state.save(replace(rig.demo, tasks={"postgres": running, **updated}))
    assert companion(with_tasks=True) == []
    assert companion(with_tasks=True, size=5) == [(True, "servers of scheduler and workers: 3 -> 5")]
    assert companion() == [(False, "no longer wanted")]
    with pytest.raises(OperationRefused, match="tasks are stopped"):
        tasks.database(rig.directory)


def test_a_missing_file_is_named_with_its_copy(rig):
    rig.platform()
    (rig.directory / "definitions.json").unlink()
    with pytest.raises(ConfigurationError, match=r"demo/definitions\.json cannot be read.*node1/setups/first"):
        rig.wanted()


def test_the_plan_of_a_new_demo_creates_nothing(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv(layout.DIRECTORY_VARIABLE, str(tmp_path / "below" / "demo"))
    assert run(["--demo", "up", "--nodes", "5", "--plan", "--json"]) == 0
    assert "rmq5" in json.loads(capsys.readouterr().out)["steps"][0]["names"]
    assert run(["--demo", "scale", "5"]) == 1
    monkeypatch.setenv("TASKS", "perhaps")
    assert run(["--demo", "up"]) == 64
    assert "TASKS has to be yes or no" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


def test_tls_comes_and_goes_in_two_changes_each_and_an_interrupted_one_is_continued(rig):
    def change(goal):
        wanted = replace(rig.wanted(), tls=tls.next_mode(rig.demo, goal))
        platform = DemoPlatform(rig.demo, wanted, rig.owner, print)
        planned = platform.observe()
        platform.commit()
        assert platform.observe() == planned
        return platform, [(one.differences, bool(one.together)) for one in planned.seats[:3]]

    members = ["rmq1", "rmq2", "rmq3"]
    platform, seats = change(TlsMode.ONLY)
    assert seats == [(("TLS: off -> both",), False)] * 3
    platform.deploy(members[:2])
    for goal in (None, TlsMode.ONLY):
        platform, seats = change(goal)
        assert (seats[1:], rig.demo.tls_in_use) == ([((), False), (("TLS: off -> both",), False)], "off")
    platform.deploy(members[2:])
    assert change(None)[1] == [((), False)] * 3

    for goal, words, together in [
        (TlsMode.ONLY, "both -> only", True),
        (TlsMode.OFF, "only -> both", True),
        (TlsMode.OFF, "both -> off", False),
    ]:
        platform, seats = change(goal)
        assert seats == [((f"TLS: {words}",), together)] * 3
        platform.deploy(members)
    assert "RMQCLUSTER_TLS" not in node.environment(rig.demo, rig.demo.node(1))


def test_settings_of_the_shell_reach_a_member_with_its_restart_and_stay_until_given_empty(rig):
    url, limit = "RMQCLUSTER_NOTIFY_URL", "RMQCLUSTER_CONNECTIONS_MAX"

    def platform_for(environ):
        settings = passed_on.read(rig.demo.settings_directory()) | passed_on.requested(environ)
        platform = DemoPlatform(rig.demo, replace(rig.wanted(), settings=settings), rig.owner, print)
        platform.commit()
        return platform

    platform = platform_for({url: "http://127.0.0.1/canary", limit: "900"})
    assert platform.observe().seat("rmq1").differences == (f"{url}: set", f"{limit}: not set -> 900")
    platform.deploy(["rmq1"])
    restarted, waiting = (node.environment(rig.demo, rig.demo.node(number)) for number in (1, 2))
    file = Path(restarted[f"{url}_FILE"])
    assert (file.read_text(), file.stat().st_mode & 0o077, restarted[limit]) == ("http://127.0.0.1/canary", 0, "900")
    assert not waiting.keys() & {f"{url}_FILE", limit}
    assert "canary" not in f"{restarted}{rig.demo}"
    assert platform_for({}).observe().seat("rmq1").differences == ()
    assert platform_for({url: ""}).observe().seat("rmq1").differences == (f"{url}: removed",)


def test_a_test_notification_leads_to_the_demo(rig):
    with Webhook() as hook:
        demo = setups.pinned(rig.demo, rig.owner)
        passed_on.write(demo.settings_directory(demo.node(1)), {"RMQCLUSTER_NOTIFY_URL": hook.url}, rig.owner)
        assert run(["--demo", "notify", "--test"]) == 0
    assert re.search(rf"DEMO_DIR={rig.directory} \S*rmqcluster --demo status", hook.posts[0]["text"])


def test_commands_use_a_rotations_new_cookie_once_every_member_has_it(rig):
    wanted = replace(rig.wanted(), secrets={"cookie": b"the-new-cookie-of-this-rotation\n"})
    platform = DemoPlatform(rig.demo, wanted, rig.owner, print)
    platform.commit()
    uses_new = []
    for member in rig.demo.nodes:
        platform.deploy([f"rmq{member.number}"])
        file = state.client_environment(rig.directory)["RABBITMQ_ERLANG_COOKIE_FILE"]
        uses_new.append(file == str(rig.demo.next_secret_file("cookie")))
    assert uses_new == [False, False, True]


def test_points_get_a_new_password_as_soon_as_applications_do(rig, monkeypatch):
    sealed = []
    monkeypatch.setattr(backups, "refresh", lambda demo: sealed.append(demo.secret_file("admin").read_bytes()))
    platform = DemoPlatform(rig.demo, replace(rig.wanted(), secrets={"admin": b"new\n"}), rig.owner, print)
    platform.commit()

    platform.deploy([SECRETS])

    assert sealed == [b"new\n"]
