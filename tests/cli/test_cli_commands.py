"""The commands against a real Redis: exit codes, words, JSON, questions asked."""

import io
import json
import re
import socket
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import click
import pytest

from rmqcluster.cli.main import cli
from rmqcluster.cli.watch import reading
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, View
from rmqcluster.cluster.core.task_health import SchedulerReport, TaskHealth, TaskState
from tests.cli.cli_bench import CLUSTER_ID, NODES, Bench, Run
from tests.support.common import PATIENCE_SECONDS
from tests.support.redis_server import free_port

pytestmark = pytest.mark.redis


def test_status_of_a_healthy_cluster(bench: Bench, run: Run) -> None:
    """Three proven members: healthy, exit 0, in text and in the contract's JSON."""
    bench.form()
    code, text, _ = run("status")
    json_code, document, _ = run("status", "--json")
    found = json.loads(document)

    assert (code, json_code) == (0, 0)
    assert text.startswith("HEALTHY  3 of 3 members serve.")
    assert (found["verdict"], found["master"], found["cluster_id"]) == ("healthy", "rabbit@a", CLUSTER_ID)


def test_status_of_a_lost_member_says_since_when(bench: Bench, run: Run) -> None:
    """A removed member is degraded, exit 1, with the time since its removal from the history."""
    bench.form()
    bench.raw.delete("rabbitmq:node:rabbit@c:heartbeat", "rabbitmq:node:rabbit@c:announcement")
    bench.raw.srem("rabbitmq:cluster:members", "rabbit@c")
    for node in NODES[:2]:
        bench.write_heartbeat(node, view=View(frozenset(NODES), frozenset(NODES[:2])))
    bench.event("RemoveMember", "LOST rabbit@c: no heartbeat, and the brokers do not see it")
    code, document, _ = run("status", "--json")
    lost = json.loads(document)["reasons"][0]

    assert code == 1
    assert re.fullmatch(r"rabbit@c LOST \d+s: no heartbeat, 2 of 2 peers do not see it", lost)


def test_health_report(bench: Bench, run: Run) -> None:
    """The report has the contract's lines; without PostgreSQL configured it says so."""
    bench.form()
    code, text, _ = run("health")

    assert code == 0
    assert text.splitlines() == [
        "Service Health",
        "a: healthy",
        "b: healthy",
        "c: healthy",
        "redis: healthy",
        "Redis Coordinator",
        "Members: rabbit@a rabbit@b rabbit@c",
        "Master:  rabbit@a",
        "postgres: not configured",
    ]


@contextmanager
def one_answer(answer: bytes) -> Iterator[int]:
    """A server that answers one question with `answer`."""
    with socket.create_server(("127.0.0.1", 0)) as listening:

        def serve() -> None:
            connection, _ = listening.accept()
            with connection:
                connection.recv(8)
                connection.sendall(answer)

        thread = threading.Thread(target=serve)
        thread.start()
        yield int(listening.getsockname()[1])
        thread.join(PATIENCE_SECONDS)


@pytest.mark.parametrize(
    ("answer", "word", "expected"),
    [
        (b"R\0\0\0\x08\0\0\0\x0a", "healthy", 0),
        (b"E\0\0\0\x40SFATAL\0C28000\0Mno pg_hba.conf entry\0\0", "healthy", 0),
        (b"E\0\0\0\x40SFATAL\0C57P03\0Mthe database system is starting up\0\0", "starting", 1),
        (b"HTTP/1.1 400", "unhealthy", 1),
    ],
)
def test_postgres_is_asked_in_its_own_protocol(
    bench: Bench, run: Run, monkeypatch: pytest.MonkeyPatch, answer: bytes, word: str, expected: int
) -> None:
    """A request for a login counts, whoever may log in; it starts for a while after its port is open."""
    bench.form()
    with one_answer(answer) as port:
        monkeypatch.setenv("POSTGRES_HOST", "127.0.0.1")
        monkeypatch.setenv("POSTGRES_PORT", str(port))
        code, text, _ = run("health")
    with one_answer(answer) as port:
        monkeypatch.setenv("POSTGRES_PORT", str(port))
        with_stack = run("status", "--stack")

    assert code == expected
    assert text.splitlines()[-1].startswith(f"postgres: {word}")
    assert with_stack[0] == expected
    assert with_stack[1].startswith("HEALTHY") is (expected == 0)


def test_postgres_that_is_gone(bench: Bench, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """A refused connection is reported, and counts as degraded."""
    bench.form()
    monkeypatch.setenv("POSTGRES_HOST", "127.0.0.1")
    monkeypatch.setenv("POSTGRES_PORT", str(free_port()))
    code, text, _ = run("health")

    assert code == 1
    assert "postgres: unreachable" in text


def test_health_agrees_with_status_about_a_missing_proxy(bench: Bench, run: Run) -> None:
    bench.form()
    for command in ("status", "health"):
        code, text, _ = run(command, "--proxies", "0", "1", "--json")
        document = json.loads(text)
        assert (code, document["verdict"], document["reasons"]) == (1, "degraded", ["not running: the proxy"])


def test_up_does_not_take_a_young_fault_for_health(bench: Bench, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    bench.form()
    young = TaskHealth(SchedulerReport(TaskState.NO_DATABASE, has_lasted=False))
    monkeypatch.setattr(reading, "read_tasks", lambda _: young)

    assert (run("health")[0], run("health", "--without-grace")[0]) == (0, 1)


def test_wait_ends_when_the_members_are_there(bench: Bench, run: Run) -> None:
    """Enough confirmed and registered members: exit 0 at once, and who they are."""
    bench.form()

    assert run("wait", "--nodes", "3", "--timeout", "5")[:2] == (0, "3 members: rabbit@a rabbit@b rabbit@c\n")


@pytest.mark.parametrize(("stamp", "expected"), [(None, 69), ("", 69), ("wanted", 0), ("earlier", 0)])
def test_wait_wants_the_accounts(bench: Bench, run: Run, stamp: str | None, expected: int) -> None:
    bench.form()
    bench.write_heartbeat(NODES[0], wanted="wanted", stamp=stamp)
    code, _, said = run("wait", "--timeout", "0")

    assert code == expected
    assert ("waiting for the accounts" in said) == bool(expected)


def test_wait_for_a_minority_wants_no_accounts(bench: Bench, run: Run) -> None:
    bench.write_heartbeat(NODES[0], wanted="wanted", stamp="")

    assert run("wait", "--nodes", "1", "--timeout", "0")[0] == 0


def test_wait_for_the_whole_cluster_wants_the_monitors_word(bench: Bench, run: Run) -> None:
    """Three mutual members are not enough: the lease holder must have seen all replicas with these very instances."""
    runs = frozenset(f"i-{node}" for node in NODES)
    bench.form()
    bench.lease()
    for seen in (frozenset(), runs - {"i-rabbit@c"}, frozenset({*runs, "i-old"}) - {"i-rabbit@b"}):
        bench.write_heartbeat(NODES[0], whole=seen)
        code, out, said = run("wait", "--whole", "--timeout", "0")
        assert (code, out) == (69, "")
        assert "waiting for full replication: the monitor has not yet seen all replicas caught up" in said
    bench.write_heartbeat(NODES[0], whole=runs)

    code, out, said = run("wait", "--whole", "--timeout", "0")
    assert (code, out) == (0, "3 members: rabbit@a rabbit@b rabbit@c\n")
    assert "all replicas have caught up" in said


def test_wait_for_the_whole_cluster_wants_it_healthy(bench: Bench, run: Run) -> None:
    """What makes the cluster degraded keeps it from being whole, and is what is reported."""
    bench.form()
    bench.lease()
    bench.lose(NODES[2])
    bench.write_heartbeat(
        NODES[0], whole=frozenset(f"i-{node}" for node in NODES), view=View(frozenset(NODES), frozenset(NODES[:2]))
    )
    code, _, said = run("wait", "--whole", "--nodes", "2", "--timeout", "0")

    assert code == 69
    assert "waiting for full replication: rabbit@c LOST" in said
    assert run("wait", "--nodes", "2", "--timeout", "0")[0] == 0


def test_wait_says_what_it_waits_for(bench: Bench, run: Run) -> None:
    """At the deadline it exits 69, having said whom it has and whom it misses."""
    bench.write_heartbeat("rabbit@a")
    bench.write_heartbeat(
        "rabbit@b", registered=False, mutual=None, view=None, broker=BrokerPhase.STARTING, state="joining"
    )
    code, _, said = run("wait", "--nodes", "2", "--timeout", "0.2")

    assert code == 69
    assert "waiting for 2 confirmed and registered members: rabbit@a" in said
    assert "rabbit@b joining" in said


@pytest.mark.parametrize("typed", ["", "n\n"])
def test_clear_without_a_yes_changes_nothing(
    bench: Bench, run: Run, monkeypatch: pytest.MonkeyPatch, typed: str
) -> None:
    """The prompt names the consequences; a no, or no terminal, deletes nothing."""
    bench.form()
    monkeypatch.setattr(sys, "stdin", io.StringIO(typed))
    code, _, said = run("clear")

    assert code == 1
    assert "This deletes members (rabbit@a, rabbit@b, rabbit@c)" in said
    assert bench.raw.scard("rabbitmq:cluster:members") == 3


def test_clear_keeps_identity_and_epoch(bench: Bench, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a yes the labels and heartbeats are gone; the record and the epoch stay."""
    bench.form()
    monkeypatch.setattr(sys, "stdin", io.StringIO("y\n"))
    code, text, _ = run("clear")

    assert (code, text.splitlines()[-1]) == (0, "cleared: members, master, heartbeats")
    assert not bench.raw.exists("rabbitmq:cluster:members", "rabbitmq:cluster:master")
    assert not bench.raw.keys("rabbitmq:node:*:heartbeat")
    assert bench.raw.exists("rabbitmq:cluster:record") == 1
    assert bench.store(NODES[0]).snapshot().epoch == 7


def test_clear_identity_is_refused_while_anybody_is_there(bench: Bench, run: Run) -> None:
    """A live member or an announced data disk keeps the identity, whatever was typed; nothing is deleted."""
    bench.form()
    code, _, said = run("clear", "--identity", "--yes", "--id", CLUSTER_ID)

    assert code == 1
    assert "refused: rabbit@a, rabbit@b, rabbit@c are still alive or hold data" in said
    assert bench.raw.scard("rabbitmq:cluster:members") == 3


@pytest.mark.parametrize(
    ("obstacles", "reason"),
    [
        (("record",), f"Redis no longer holds the record of cluster {CLUSTER_ID}"),
        (("rabbit@a",), "these nodes are alive or may hold data: rabbit@a"),
    ],
)
def test_a_late_refusal_of_clear_identity_says_why_and_what_was_cleared(
    bench: Bench, run: Run, monkeypatch: pytest.MonkeyPatch, obstacles: tuple[str, ...], reason: str
) -> None:
    bench.form()
    for node in NODES:
        bench.raw.delete(f"rabbitmq:node:{node}:heartbeat", f"rabbitmq:node:{node}:announcement")
    monkeypatch.setattr("rmqcluster.cluster.store.redis_store.clear_identity", lambda *_: obstacles)
    code, _, errors = run("clear", "--identity", "--yes", "--id", CLUSTER_ID)

    assert code == 1
    assert reason in errors
    assert "Only members, master, heartbeats were cleared" in errors


@pytest.mark.parametrize(("timeout", "seconds"), [("5m", "300"), ("1h30m", "5400"), ("90", "90"), ("0.5", "0.5")])
def test_wait_takes_a_duration_or_seconds(
    run: Run, monkeypatch: pytest.MonkeyPatch, timeout: str, seconds: str
) -> None:
    monkeypatch.setattr("rmqcluster.cli.watch.status.wait_for_members", lambda *_: None)

    assert f"not within {seconds} s" in run("wait", "--timeout", timeout)[2]


def test_clear_identity_wants_the_right_id(bench: Bench, run: Run) -> None:
    """With nobody there, the wrong id changes nothing and the right one forgets the cluster but not the epoch."""
    bench.form()
    for node in NODES:
        bench.raw.delete(f"rabbitmq:node:{node}:heartbeat")
        bench.raw.delete(f"rabbitmq:node:{node}:announcement")
    bench.write_heartbeat("rabbit@a", registered=False, disk=DiskKind.BLANK, cluster_id=None, mutual=None, view=None)

    assert run("clear", "--identity", "--yes", "--id", "another")[0] == 1
    assert bench.raw.exists("rabbitmq:cluster:record") == 1
    assert run("clear", "--identity", "--yes", "--id", CLUSTER_ID)[0] == 0
    assert bench.raw.exists("rabbitmq:cluster:record") == 0
    assert bench.store(NODES[0]).snapshot().epoch == 7
    assert run("clear", "--identity", "--yes", "--id", CLUSTER_ID)[0] == 1


@pytest.mark.parametrize(
    "arguments",
    [
        ("clear", "--identity", "--yes"),
        ("clear", "--id", "x"),
        ("wait", "--nodes", "0"),
        ("status", "--nonsense"),
        ("nonsense",),
        ("status", "extra"),
    ],
)
def test_usage_errors_exit_64(bench: Bench, run: Run, arguments: tuple[str, ...]) -> None:
    """A command that cannot be meant is refused before anything is touched."""
    assert run(*arguments)[0] == 64


def test_history_is_oldest_first_and_escaped(bench: Bench, run: Run) -> None:
    """Events come with time, actor, kind, rule, epoch and words; what Redis holds cannot move the cursor."""
    bench.event("boot", "first")
    bench.event("kill", "second \x1b[2J\r\n")
    code, text, _ = run("history")
    found = json.loads(run("history", "--json")[1])
    lines = text.splitlines()

    assert code == 0
    assert "rabbit@a  boot  rule 830 epoch 7 first" in text.partition("rabbit@a  kill")[0]
    assert "a had to be stopped (ongoing)" in text
    assert all(line.isprintable() for line in lines)
    assert [event["kind"] for event in found] == ["boot", "kill"]


def test_history_since_a_time(bench: Bench, run: Run) -> None:
    bench.event("trouble", "a full disk")

    assert run("history", "--since", "1h", "--brief")[1].endswith("Z  a: a full disk\n")
    assert run("history", "--since", "2999-01-01")[1] == "nothing has happened since then\n"
    assert run("history", "--since", "teatime")[0] == 64


def test_history_of_nothing(bench: Bench, run: Run) -> None:
    """An empty stream is said to be empty."""
    assert run("history")[:2] == (0, "no events yet\n")
    assert json.loads(run("history", "--json")[1]) == []


def test_doctor_of_a_good_redis(bench: Bench, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """A healthy Redis has no wrong finding of its own, nor has a cluster before its first start."""
    code, document, _ = run("doctor", "--json")
    found = {one["about"]: one for one in json.loads(document)}

    assert code == 0
    assert found["redis"]["level"] == "ok"
    assert found["redis auth"]["level"] == "warn"
    assert found["redis eviction"]["level"] == "ok"
    assert found["clock"]["level"] == "ok"


def test_doctor_finds_eviction_and_names_that_do_not_resolve(bench: Bench, run: Run) -> None:
    """An evicting policy and an unknown host are wrong, exit 1, each with its fix."""
    bench.raw.config_set("maxmemory-policy", "allkeys-lru")
    bench.write_heartbeat("rabbit@no-such-host.invalid")
    try:
        code, document, _ = run("doctor", "--json")
    finally:
        bench.raw.config_set("maxmemory-policy", "noeviction")
    wrong = {one["about"]: one for one in json.loads(document) if one["level"] == "wrong"}

    assert code == 1
    assert set(wrong) == {"redis eviction", "dns", "cluster"}
    assert wrong["redis eviction"]["mend"]
    assert wrong["dns"]["mend"]


def test_doctor_finds_differing_cookies_and_versions(bench: Bench, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """Who has another cookie is told by the signature, and no cookie is shown; mixed versions are only unwise."""
    bench.write_heartbeat("stranger@localhost")
    monkeypatch.setenv("RABBITMQ_ERLANG_COOKIE", "canary-cookie")
    bench.write_heartbeat("rabbit@localhost", version="3.10.8")
    bench.write_heartbeat("other@localhost", version="4.0.5")
    code, text, said = run("doctor")

    assert code == 1
    assert "WRONG    cookie: not the same on all members" in text
    assert "WARN     rabbitmq: members run 3.10.8, 4.0.5" in text
    assert "canary-cookie" not in text + said


def test_doctor_names_a_supervisor_in_trouble(bench: Bench, run: Run) -> None:
    """With where to look for the cause."""
    bench.write_heartbeat("rabbit@localhost", trouble="a bug in its loop")
    text = run("doctor")[1]

    assert "cluster: rabbit@localhost has trouble: a bug in its loop" in text
    assert "fix: rabbit@localhost: see its log for the cause" in text


def test_doctor_of_a_bad_setting_exits_78(bench: Bench, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """A wrong setting is a finding, and the exit code says configuration."""
    monkeypatch.setenv("RMQCLUSTER_SIZE", "many")
    code, document, _ = run("doctor", "--json")

    assert code == 78
    assert "RMQCLUSTER_SIZE" in json.loads(document)[0]["found"]


@pytest.mark.parametrize("command", ["status", "health", "wait", "history", "clear"])
def test_a_bad_setting_is_a_message_and_78(
    bench: Bench, run: Run, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    """No traceback: the variable, what is wrong, and exit 78."""
    monkeypatch.setenv("RMQCLUSTER_SIZE", "many")
    code, _, said = run(command)

    assert code == 78
    assert "RMQCLUSTER_SIZE" in said
    assert "Traceback" not in said


@pytest.mark.parametrize(("command", "expected"), [("history", 69), ("clear", 69), ("status", 2), ("health", 2)])
def test_without_redis(bare: None, run: Run, command: str, expected: int) -> None:
    """Commands that need Redis exit 69 with a message; read-only ones report what is unknown and exit 2."""
    code, out, said = run(command)

    assert code == expected
    assert "127.0.0.1" in out + said or "redis: unreachable" in out


def test_wait_without_redis_ends_in_time(bare: None, run: Run) -> None:
    """A silent Redis is waited for, and the deadline holds."""
    code, _, said = run("wait", "--timeout", "0.2")

    assert code == 69
    assert "Redis does not answer" in said


def test_commands_without_a_demo_say_so(bare: None, run: Run) -> None:
    """`--demo` before or after the command means the demo, which is not there."""
    for arguments in (("--demo", "status"), ("status", "--demo")):
        code, _, said = run(*arguments)

        assert code == 1
        assert "there is no demo" in said


def test_explain_prints_the_rules_and_who_does_not_answer(bare: None, run: Run) -> None:
    """The tables need no connection; an unreachable supervisor is reported."""
    code, text, _ = run("explain")

    assert code == 0
    assert "What a member does with its own broker" in text
    assert "does not answer" in text


def test_every_command_has_help(bare: None, run: Run) -> None:
    """Each command says what it is for."""
    here = click.Context(cli)
    for name in cli.list_commands(here):
        command = cli.get_command(here, name)

        assert command is not None
        assert command.help, name
        assert run(name, "--help")[0] == 0
