"""An operation is followed to its end, a pause ends by itself, and both are shown while they last."""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from rmqcluster.cluster.core.actions import StartOperation
from rmqcluster.cluster.core.logins import LoginCheck, LoginOutcome
from rmqcluster.cluster.core.model import View
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.errors import OperationRefused, StoreUnavailable
from rmqcluster.operate import cookie_rotation, operation_progress
from tests.cli.cli_bench import NODES, OPERATION_KEY, Bench, Executor, Run
from tests.cli.cli_scenes import A, B, C, Scene, drained, healthy, idle, wiped
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.redis
ROOT = Path(__file__).parents[3]


@pytest.fixture
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Members send a heartbeat every second, so that what waits for heartbeats ends soon."""
    monkeypatch.setenv("RMQCLUSTER_HEARTBEAT_SECONDS", "1")
    monkeypatch.setattr(operation_progress, "TELLING_SECONDS", 0.1)


@pytest.fixture
def short(quick: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Every operation has a deadline of two seconds."""
    monkeypatch.setattr(operation_progress, "deadline_seconds", lambda _kind, _policy: 2.0)


def start(*command: str) -> "subprocess.Popen[str]":
    arguments = [sys.executable, "-m", "rmqcluster", *command]
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTHONUNBUFFERED": "1"}
    return subprocess.Popen(
        arguments,
        cwd=ROOT,
        env=environment,
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )


def test_f7_of_two_at_the_same_time_one_is_busy(bench: Bench) -> None:
    """The same person on the same host, twice at once: one record, and the other is refused."""
    healthy(bench)
    both = [start("rebalance", "--yes", "--no-wait") for _ in range(2)]
    said = [one.communicate(timeout=PATIENCE_SECONDS) for one in both]

    assert sorted(one.returncode for one in both) == [0, 75], said
    assert any("busy: rebalance (by operator " in err for _, err in said)


def test_ctrl_c_leaves_the_operation_alone(bench: Bench) -> None:
    """Ctrl-C ends the wait, not the operation; the record stays."""
    healthy(bench)
    waiting = start("drain", "b", "--yes")
    try:
        wait_until(lambda: bench.raw.exists(OPERATION_KEY), PATIENCE_SECONDS, "the operation is asked for")
        said = ""
        while "requested drain rabbit@b" not in said:
            assert waiting.stderr is not None
            line = waiting.stderr.readline()
            assert line, said
            said += line
        waiting.send_signal(signal.SIGINT)
        rest = waiting.communicate(timeout=PATIENCE_SECONDS)[1]
    finally:
        waiting.kill()
        waiting.wait(PATIENCE_SECONDS)

    assert waiting.returncode == 2
    assert "drain rabbit@b continues" in rest
    assert bench.raw.exists(OPERATION_KEY) == 1


def test_no_wait_returns_at_once(bench: Bench, run: Run) -> None:
    """The record is written, its id is reported, nobody waits."""
    healthy(bench)
    code, document, _ = run("rebalance", "--yes", "--no-wait", "--json")
    found = json.loads(document)
    written = bench.store(A).read_operation()

    assert (code, found["outcome"]) == (0, "asked")
    assert written is not None
    assert found["operation"] == written.id


def test_a_failure_that_is_tried_again_is_not_the_end(bench: Bench, run: Run) -> None:
    """While the record stands, a failed try is progress; the end is the end."""
    healthy(bench)
    with Executor(bench.store(A), "retried"):
        code, text, said = run("rebalance", "--yes")

    assert (code, text) == (0, "done: so it ended\n")
    assert "rabbit@a failed: not yet" in said


def test_an_unknown_outcome_is_told_as_such(bench: Bench, run: Run) -> None:
    """A command that timed out at the broker may have worked: exit 2, and the record stays in the way."""
    healthy(bench)
    with Executor(bench.store(A), "unknown"):
        code, _, said = run("rebalance", "--yes")

    assert code == 2
    assert said.splitlines()[-1] == "unknown: so it ended"
    assert bench.raw.exists(OPERATION_KEY) == 1


@pytest.mark.ci
@pytest.mark.parametrize(
    ("scene", "command", "expected", "words"),
    [
        (healthy, ("drain", "b"), 75, "the supervisor of rabbit@b should have"),
        (healthy, ("rebalance",), 75, "the monitor at rabbit@a should have"),
        (idle, ("rebalance",), 69, "its lease is free now"),
    ],
    ids=["subject", "monitor", "nobody"],
)
def test_an_operation_that_nobody_began(
    bench: Bench, run: Run, short: None, scene: Scene, command: tuple[str, ...], expected: int, words: str
) -> None:
    """The wait ends at the deadline and says whose task it was: 75 when he is there, 69 when not."""
    scene(bench)
    code, _, said = run(*command, "--yes")

    assert code == expected
    assert words in said.splitlines()[-1]
    assert said.splitlines()[-1].startswith("failed: it was not begun within 2 s")


def test_an_operation_that_was_begun_and_not_ended(bench: Bench, run: Run, short: None) -> None:
    """After the deadline nobody knows how far it came: exit 2, and who began it."""
    healthy(bench)
    with Executor(bench.store(A), "begin"):
        code, _, said = run("rebalance", "--yes")

    assert code == 2
    assert said.splitlines()[-1].startswith("unknown: rabbit@a began it but did not end it in time")


def test_a_record_that_vanishes_without_a_word(bench: Bench, run: Run, quick: None) -> None:
    """Redis may have been emptied: after a heartbeat in which nobody wrote the record again, the outcome is unknown."""
    healthy(bench)
    with Executor(bench.store(A), "begin", first=lambda: bench.raw.delete(OPERATION_KEY)):
        code, _, said = run("rebalance", "--yes")

    assert code == 2
    assert said.splitlines()[-1].startswith("unknown: its record is gone from Redis")


def test_a_record_that_an_older_copy_of_redis_dropped(bench: Bench, run: Run, quick: None) -> None:
    """It is refused in the words of who noticed the copy, after a heartbeat in which nobody wrote the record again."""
    healthy(bench)
    with Executor(bench.store(A), "StartOver", first=lambda: bench.raw.delete(OPERATION_KEY)):
        code, _, said = run("rebalance", "--yes")

    assert (code, said.splitlines()[-1]) == (1, "refused: so it ended")


def test_the_code_of_a_refusal_reaches_the_json(bench: Bench, run: Run) -> None:
    healthy(bench)
    with Executor(bench.store(A), "refused"):
        code, document, _ = run("drain", "b", "--yes", "--json")

    assert (code, json.loads(document)["code"]) == (1, "some-code")


def test_a_switch_of_the_cookie_gives_the_code_of_its_refusal(bench: Bench, run: Run, monkeypatch: Any) -> None:
    healthy(bench)
    brokers = SimpleNamespace(has_keyring=lambda *_: False)
    monkeypatch.setattr(cookie_rotation, "CookieSwitch", lambda *_: brokers)
    code, document, said = run("switch-cookie", "--plan", "--json")

    assert (code, json.loads(document)) == (1, {"code": "no-keyring"})
    assert "cannot follow a change of the cookie" in said


def test_a_silent_redis_is_borne(bench: Bench, run: Run, quick: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """The operation does not depend on who waits for it: silence is reported once, and the end is heard after it."""
    healthy(bench)
    monkeypatch.setattr("rmqcluster.cluster.store.client.reply_seconds", lambda _settings: 0.5)
    with Executor(bench.store(A), "done", first=lambda: bench.raw.execute_command("CLIENT", "PAUSE", "3000", "ALL")):
        code, text, said = run("rebalance", "--yes")

    assert (code, text) == (0, "done: so it ended\n")
    assert said.count("the operation continues, and so does the wait") == 1


def test_f6_drain_waits_until_it_is_safe(bench: Bench, run: Run, quick: None) -> None:
    """The executor's refusal, with the queues that need the member, is reported, and it is asked again."""
    healthy(bench)
    with Executor(bench.store(A), "refused", "done") as played:
        code, text, said = run("drain", "b", "--wait", "--yes")

    assert (code, text) == (0, "done: so it ended\n")
    assert "waiting until it is safe: refused: so it ended" in said
    assert len({seen.id for seen in played.seen}) == 2


@pytest.mark.parametrize(("count", "size", "does_wait"), [(1, 1, False), (2, 2, False), (2, 3, True)])
def test_drain_does_not_wait_if_the_majority_needs_every_member(bench, run, monkeypatch, count, size, does_wait):
    monkeypatch.setenv("RMQCLUSTER_SIZE", str(size))
    nodes = frozenset(NODES[:count])
    for node in nodes:
        bench.write_heartbeat(node, listed=nodes, view=View(nodes, nodes))
    code, _, said = run("drain", "a", "--wait", "--timeout", "0", "--yes")

    assert code == (75 if does_wait else OperationRefused.exit_code)
    assert ("not safe within" in said) == does_wait
    assert f"only {count - 1} of {count} members would serve" in said


def test_a_rolling_restart_stops_after_a_member_that_refuses_logins_but_can_cure_it(bench: Bench, run: Run) -> None:
    healthy(bench)
    for node in (A, B):
        bench.write_heartbeat(node, logins=(LoginCheck(LoginOutcome.DENIED),))

    code, _, said = run("drain", "c", "--wait", "--timeout", "0", "--yes")
    assert code == 75
    assert "clients cannot log in on rabbit@a, rabbit@b" in said

    with Executor(bench.store(A), "done"):
        assert run("drain", "b", "--wait", "--yes")[0] == 0


def test_f6_the_wait_for_a_safe_moment_is_bounded(bench: Bench, run: Run) -> None:
    """Not safe in time: exit 75 with the last refusal, and nothing is written."""
    drained(bench)
    code, _, said = run("drain", "c", "--wait", "--timeout", "0", "--yes")

    assert code == 75
    assert "not safe within 0 s. refused: rabbit@b is already in maintenance" in said
    assert bench.raw.exists(OPERATION_KEY) == 0


def assert_paused_for(bench: Bench, seconds: int, began: float) -> None:
    passed = seconds - bench.raw.ttl("rabbitmq:cluster:paused")
    assert 0 <= passed <= time.monotonic() - began + 1


def test_pause_ends_by_itself_and_is_seen(bench: Bench, run: Run) -> None:
    """An hour when nothing is said; who, until when (UTC) and why are in Redis, in the history and in status."""
    healthy(bench)
    began = time.monotonic()
    code, text, _ = run("pause", "--why", "the switch is \x1b[2Jreplaced")
    view = bench.store(A).snapshot()

    assert code == 0
    assert text.startswith("paused for 1h00m, until 20")
    assert_paused_for(bench, 3600, began)
    assert view.paused is not None
    assert "Z by operator " in view.paused
    assert view.paused.endswith("the switch is \\x1b[2Jreplaced")
    assert json.loads(run("status", "--json")[1])["paused"] == view.paused
    assert "pause" in run("history")[1]


@pytest.mark.parametrize(("given", "seconds"), [("90s", 90), ("10m", 600), ("2h", 7200), ("168h", 604800)])
def test_pause_for_so_long(bench: Bench, run: Run, given: str, seconds: int) -> None:
    """Seconds, minutes, hours; JSON has the end as Unix time."""
    began = time.monotonic()
    code, document, _ = run("pause", "--for", given, "--json")

    assert (code, json.loads(document)["seconds"]) == (0, seconds)
    assert_paused_for(bench, seconds, began)


def test_resume_ends_a_pause_and_says_when_there_was_none(bench: Bench, run: Run) -> None:
    """Both are fine; only the first one did something."""
    run("pause")
    code, text, _ = run("resume")

    assert code == 0
    assert text.startswith("resumed; was paused until 20")
    assert bench.raw.exists("rabbitmq:cluster:paused") == 0
    assert run("resume")[:2] == (0, "no pause was active\n")
    assert json.loads(run("resume", "--json")[1]) == {"resumed": False, "was": None}


def test_explain_says_what_is_under_way_and_what_is_in_the_way(bench: Bench, run: Run) -> None:
    """Operation, pause, the monitor's facts and findings, and each member's state; in JSON the same."""
    wiped(bench)
    finding = "rabbit@c its disk was last on host1 and may return; this is host2"
    findings = (finding, f"{B} ")  # nothing blocks the second
    bench.write_heartbeat(
        A, view=View(frozenset(NODES), frozenset((A, B))), notes=("9 queues at 2/3",), findings=findings
    )
    bench.store(A).apply(StartOperation(OperationKind.GROW, "", 90.0, "monitor rabbit@a", why="9 replicas missing"))
    run("pause", "--why", "maintenance")
    code, text, _ = run("explain")
    found = json.loads(run("explain", "--json")[1])

    assert code == 0
    assert "operation: grow by monitor rabbit@a since 20" in text
    assert "deadline in 1m" in text
    assert "(9 replicas missing)" in text
    assert "paused: until 20" in text
    assert "     found: 9 queues at 2/3" in text
    assert f"     not yet: {finding}" in text
    assert "rabbit@c  running: broker down, disk amnesic, proof unknown" in text
    assert found["operation"]["executor"] == A
    assert found["monitor"]["findings"] == [finding]
    assert found["members"][C]["disk"] == "amnesic"
    assert found["next"]
    assert found["do"]


def test_explain_of_an_idle_cluster(bench: Bench, run: Run) -> None:
    """Nothing under way is said, and so is a lease that nobody holds."""
    idle(bench)
    text = run("explain")[1]

    assert "operation: none\npaused: no\nmonitor: the lease is free" in text


def test_a_lost_reply_is_no_lost_request(bench: Bench, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """The record was written and Redis' answer to it did not arrive: the command follows its own record to the end."""
    healthy(bench)
    apply, lost = RedisStore.apply, []

    def drop_first(store: RedisStore, action: Any) -> bool:
        done = apply(store, action)
        if isinstance(action, StartOperation) and not lost:
            lost.append(done)
            raise StoreUnavailable("no reply")
        return done

    monkeypatch.setattr(RedisStore, "apply", drop_first)
    with Executor(bench.store(A), "done") as played:
        assert run("rebalance", "--yes")[0] == 0
    assert (lost, len(played.seen)) == ([True], 1)


@pytest.mark.parametrize("arrives", [True, False], ids=["the reply is lost", "the request is lost"])
def test_an_operation_is_requested_once(bench: Bench, run: Run, monkeypatch: pytest.MonkeyPatch, arrives: bool) -> None:
    """Also if it has ended, and its record is gone, before the command gives up waiting for Redis' reply."""
    healthy(bench)
    apply, witness = RedisStore.apply, bench.store(B)

    def time_out(store: RedisStore, action: StartOperation) -> bool:
        monkeypatch.setattr(RedisStore, "apply", apply)
        if arrives:
            assert apply(store, action)
            wait_until(lambda: witness.read_operation() is None, PATIENCE_SECONDS, "the operation ends")
        raise StoreUnavailable("no reply")

    monkeypatch.setattr(RedisStore, "apply", time_out)
    with Executor(bench.store(A), "done"):
        assert run("rebalance", "--yes")[0] == 0
    assert [event.kind for event in witness.recent_events(100)].count("operation") == 1


def test_ctrl_c_before_the_reply_leaves_it_unknown(bench: Bench, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """The record may be written by then, so the command does not say that nothing was done."""
    healthy(bench)

    def interrupted(store: RedisStore, action: StartOperation) -> bool:
        raise KeyboardInterrupt

    monkeypatch.setattr(RedisStore, "apply", interrupted)
    code, _, said = run("rebalance", "--yes")
    assert code == 2
    assert "rebalance may have been requested" in said


def test_silence_right_after_the_request_is_borne_too(
    bench: Bench, run: Run, quick: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The record is written: that nobody says who carries it out ends no wait."""
    healthy(bench)
    apply, snapshot, asked = RedisStore.apply, RedisStore.snapshot, []

    def note(store: RedisStore, action: Any) -> bool:
        asked.extend([action] if isinstance(action, StartOperation) else [])
        return apply(store, action)

    def silent_once(store: RedisStore) -> Any:
        if len(asked) == 1:
            asked.append("told")
            raise StoreUnavailable("no reply")
        return snapshot(store)

    monkeypatch.setattr(RedisStore, "apply", note)
    monkeypatch.setattr(RedisStore, "snapshot", silent_once)
    with Executor(bench.store(A), "done"):
        assert run("rebalance", "--yes")[0] == 0
    assert asked[1:] == ["told"]
