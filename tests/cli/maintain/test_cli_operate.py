"""What an operator asks for becomes one record in a real Redis, or is refused before anything is written."""

import io
import json
import sys
from functools import partial

import pytest

from rmqcluster.cluster.control import request
from rmqcluster.cluster.core.actions import EndOperation, StartOperation
from rmqcluster.cluster.core.model import View
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.operate import operation_progress
from tests.cli.cli_bench import NODES, OPERATION_KEY, Bench, Executor, Run, Serve
from tests.cli.cli_scenes import (
    A,
    B,
    C,
    Scene,
    alone,
    drained,
    forgotten,
    healthy,
    lost,
    name_of,
    pruned,
    restored,
    wiped,
)

pytestmark = pytest.mark.redis
GIVEN_UP, LOSES = ("--lost", B, "--lost", C), ("--accept-data-loss",)
COMMANDS: list[tuple[Scene, tuple[str, ...], OperationKind, str, str, str | None, bool]] = [
    (healthy, ("failover",), OperationKind.FAILOVER, "", "", None, False),
    (healthy, ("failover", "--to", "b"), OperationKind.FAILOVER, "", "", B, False),
    (healthy, ("rebalance",), OperationKind.REBALANCE, "", "", None, False),
    (pruned, ("provision", "--prune"), OperationKind.PRUNE, "", "", None, False),
    (healthy, ("drain", "b"), OperationKind.DRAIN, B, B, None, False),
    (drained, ("revive", "b"), OperationKind.REVIVE, B, B, None, False),
    (lost, ("forget", "c", "--node", C), OperationKind.FORGET, C, "", None, False),
    (lost, ("forget", "c", "--node", C, "--accept-data-loss"), OperationKind.FORGET, C, "", None, True),
    (wiped, ("replace", "c"), OperationKind.REPLACE, C, "", None, True),
    (forgotten, ("rejoin", "c"), OperationKind.REJOIN, C, C, None, True),
    (restored, ("accept", "c"), OperationKind.ACCEPT, C, C, None, True),
    (alone, ("recover", "--from", "a", *GIVEN_UP, "--node", A, *LOSES), OperationKind.RECOVER, A, A, None, True),
]
IDS = [" ".join(row[1]) for row in COMMANDS]


@pytest.mark.parametrize(("scene", "command", "kind", "subject", "executor", "target", "consent"), COMMANDS, ids=IDS)
def test_a_command_writes_one_record_and_follows_it(
    bench: Bench,
    run: Run,
    scene: Scene,
    command: tuple[str, ...],
    kind: OperationKind,
    subject: str,
    executor: str,
    target: str | None,
    consent: bool,
) -> None:
    """What the executor sees is what was asked for, by whom; its end is the command's."""
    scene(bench)
    with Executor(bench.store(A), "done") as played:
        code, text, progress = run(*command, "--yes")
    seen = played.seen[0]
    asked = [event for event in bench.store(A).recent_events(10) if event.kind == "operation"]

    assert (code, text) == (0, "done: so it ended\n")
    assert "rabbit@a begin: on it" in progress
    assert (seen.kind, seen.subject, seen.executor) == (kind, subject, executor)
    assert (seen.target, seen.consent) == (target, consent)
    assert seen.by == operation_progress.operator() == asked[0].actor
    assert asked[0].operation == seen.id
    assert bench.raw.exists(OPERATION_KEY) == 0


def test_missing_replicas_are_added_on_request(bench: Bench, run: Run) -> None:
    """It is what the monitor does by itself, so nothing is asked; an alarm forbids both."""
    healthy(bench)
    with Executor(bench.store(A), "done") as played:
        code, text, _ = run("queues", "--repair")
    bench.write_heartbeat(B, view=View(frozenset(NODES), frozenset(NODES), alarms=("disk alarm on rabbit@b",)))
    refused = run("queues", "--repair")

    assert (code, text, played.seen[0].kind) == (0, "done: so it ended\n", OperationKind.GROW)
    assert refused[0] == 1
    assert "new replicas make it worse" in refused[2]


@pytest.mark.ci
@pytest.mark.parametrize(("scene", "command"), [row[:2] for row in COMMANDS], ids=IDS)
@pytest.mark.parametrize("word", ["failed", "refused"])
def test_an_end_that_is_not_good_exits_1(
    bench: Bench, run: Run, scene: Scene, command: tuple[str, ...], word: str
) -> None:
    """The executor's own words are reported, in text and in JSON."""
    scene(bench)
    with Executor(bench.store(A), word):
        code, text, said = run(*command, "--yes")
        json_code, document, _ = run(*command, "--yes", "--json")
    found = json.loads(document)

    assert (code, text, said.splitlines()[-1]) == (1, "", f"{word}: so it ended")
    assert (json_code, found["outcome"], found["text"]) == (1, word, "so it ended")
    assert found["kind"] == ("prune" if command[0] == "provision" else command[0])


@pytest.mark.parametrize(("scene", "command"), [row[:2] for row in COMMANDS], ids=IDS)
def test_f10_without_redis(bare: None, run: Run, scene: Scene, command: tuple[str, ...]) -> None:
    """There is no second way around the guards: one sentence, exit 69."""
    code, text, said = run(*command, "--yes")

    assert (code, text) == (69, "")
    assert len(said.splitlines()) == 1


@pytest.mark.parametrize("command", [("pause",), ("resume",)])
def test_f10_no_pause_without_redis(bare: None, run: Run, command: tuple[str, ...]) -> None:
    """A pause that nobody would see is an error."""
    assert run(*command)[0] == 69


@pytest.mark.parametrize(
    ("scene", "command"), [row[:2] for row in COMMANDS if row[1][0] not in ("revive", "forget", "recover")], ids=name_of
)
def test_a_no_changes_nothing(
    bench: Bench, run: Run, monkeypatch: pytest.MonkeyPatch, scene: Scene, command: tuple[str, ...]
) -> None:
    """What follows is said before it is asked; anything but a yes writes nothing, exit 1."""
    scene(bench)
    for typed in ("n\n", ""):
        monkeypatch.setattr(sys, "stdin", io.StringIO(typed))
        code, _, said = run(*command)

        assert code == 1
        assert len(said.splitlines()) >= 2
        assert bench.raw.exists(OPERATION_KEY) == 0


@pytest.mark.parametrize(
    ("scene", "command", "words"),
    [
        (healthy, ("forget", "c", "--yes", "--node", C), "rabbit@c is alive: it has a heartbeat"),
        (healthy, ("replace", "c"), "rabbit@a, rabbit@b sees its broker"),
        (healthy, ("rejoin", "c"), "was not forgotten"),
        (healthy, ("accept", "c"), "rabbit@c is not held for an old disk"),
        (wiped, ("accept", "c"), "rabbit@c is not held for an old disk"),
        (lost, ("accept", "c"), "the supervisor of rabbit@c does not report to Redis"),
        (healthy, ("recover", "--from", "a", "--accept-data-loss"), "the cluster is healthy"),
        (healthy, ("failover", "--to", "a"), "rabbit@a is already the master"),
        (lost, ("failover", "--to", "c"), "rabbit@c does not report to Redis"),
        (lost, ("drain", "b"), "and 2 are needed: rabbit@c does not report to Redis"),
        (drained, ("drain", "c"), "rabbit@b is already in maintenance"),
        (lost, ("revive", "c"), "the supervisor of rabbit@c does not report to Redis"),
        (alone, ("recover", "--from", "a", "--node", A, *GIVEN_UP, "--yes"), "--accept-data-loss"),
        (
            alone,
            ("recover", "--from", "b", "--node", B, *GIVEN_UP, *LOSES, "--yes"),
            "rabbit@b does not report to Redis",
        ),
        (alone, ("recover", "--from", "a", "--node", A, "--lost", B, *LOSES), "--lost rabbit@b --lost rabbit@c"),
        (alone, ("recover", "--from", "a", "--node", A, *GIVEN_UP, "--lost", "x", *LOSES), "name each of them"),
        (lost, ("forget", "c", "--yes", "--node", "c"), "'c' is not rabbit@c"),
        (lost, ("forget", "c", "--node", B), "'rabbit@b' is not rabbit@c"),
        (alone, ("recover", "--from", "a", "--accept-data-loss", "--node", B), "'rabbit@b' is not rabbit@a"),
    ],
    ids=name_of,
)
def test_f2_f6_a_guard_refuses_and_nothing_is_written(
    bench: Bench, run: Run, scene: Scene, command: tuple[str, ...], words: str
) -> None:
    """Exit 1 with the reason, and no record."""
    scene(bench)
    code, text, said = run(*command)

    assert (code, text) == (1, "")
    assert words in said
    assert "Nothing was changed" in said
    assert bench.raw.exists(OPERATION_KEY) == 0


def test_rebalance_is_refused_while_an_alarm_lasts(bench: Bench, run: Run) -> None:
    """Moving leaders frees nothing."""
    healthy(bench)
    bench.write_heartbeat(C, view=View(frozenset(NODES), frozenset(NODES), ("disk rabbit@c",)))
    code, _, said = run("rebalance", "--yes")

    assert code == 1
    assert "there is an alarm (disk rabbit@c)" in said


def test_f2_forget_wants_the_name_typed(bench: Bench, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """The short name is not enough, the full one is."""
    lost(bench)
    monkeypatch.setattr(sys, "stdin", io.StringIO("c\n"))

    assert run("forget", "c")[0] == 1
    monkeypatch.setattr(sys, "stdin", io.StringIO(f"{C}\n"))
    with Executor(bench.store(A), "done") as played:
        assert run("forget", "c")[0] == 0
    assert [seen.subject for seen in played.seen] == [C]


@pytest.mark.parametrize(
    ("answer", "warning"), [(["/fog orders"], ": /fog orders."), ([], ""), (None, ". That cannot be checked now")]
)
def test_the_plan_of_recover_names_old_replicas(
    bench: Bench, run: Run, monkeypatch: pytest.MonkeyPatch, answer: object, warning: str
) -> None:
    alone(bench)
    monkeypatch.setattr("rmqcluster.operate.losses.evaluator", lambda *_, **__: lambda *_: answer)
    _, out, err = run("recover", "--from", "a", "--plan")
    assert (f"deliver old messages again{warning}" in " ".join((out + err).split())) == bool(warning)


def test_f8_recover_says_who_is_given_up(bench: Bench, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """Who is given up is said before the names are asked for, which must then be typed, and go into the record."""
    alone(bench)
    monkeypatch.setattr(sys, "stdin", io.StringIO(f"{A}\n{B} {C}\n"))
    with Executor(bench.store(A), "done") as played:
        code, _, said = run("recover", "--from", "a", "--accept-data-loss")

    assert code == 0
    assert played.seen[0].lost == {B, C}
    assert "Given up: rabbit@b, rabbit@c;" in said
    assert "could NOT be read" in said


@pytest.mark.parametrize(
    "command",
    [
        ("drain",),
        ("drain", "nobody"),
        ("failover", "--to", "rabbit@nobody"),
        ("forget", "d", "--yes", "--node", "rabbit@d"),
        ("forget", "c", "--yes"),
        ("recover", "--accept-data-loss"),
        ("recover", "--from", "a", "--accept-data-loss", "--yes"),
        ("recover", "--from", "a", "--accept-data-loss", "--yes", "--node", A),
        ("drain", "b", "--wait", "--no-wait"),
        ("drain", "b", "--wait", "--timeout", "-1"),
        ("pause", "--for", "soon"),
        ("pause", "--for", "0s"),
        ("pause", "--for", "10"),
        ("pause", "--for", "-5m"),
        ("pause", "--for", "169h"),
        ("forget", "c", "--force"),
    ],
    ids=str,
)
def test_what_cannot_be_meant_exits_64(bench: Bench, run: Run, command: tuple[str, ...]) -> None:
    """Bad input is refused before anything is written."""
    healthy(bench)

    assert run(*command)[0] == 64
    assert bench.raw.exists(OPERATION_KEY, "rabbitmq:cluster:paused") == 0


def test_an_unknown_node_lists_the_known_ones(bench: Bench, run: Run) -> None:
    """A typing error is answered with the valid names."""
    healthy(bench)

    assert "known: rabbit@a, rabbit@b, rabbit@c" in run("drain", "rabbit@d")[2]


@pytest.mark.parametrize(("scene", "command"), [row[:2] for row in COMMANDS], ids=IDS)
def test_f7_the_second_operator_is_told_who_is_busy(
    bench: Bench, run: Run, scene: Scene, command: tuple[str, ...]
) -> None:
    """Exit 75 with who, what and since when; the record in the way stays as it is."""
    scene(bench)
    bench.store(A).apply(StartOperation(OperationKind.GROW, "", 90.0, "operator ann"))
    before = bench.raw.get(OPERATION_KEY)
    code, _, said = run(*command, "--yes")

    assert code == 75
    assert "busy: grow (by operator ann) since 20" in said
    assert "Try again when it has ended" in said
    assert bench.raw.get(OPERATION_KEY) == before


def begin_as_monitor(bench: Bench, kind: OperationKind) -> None:
    assert bench.store(A).apply(StartOperation(kind, "", 300.0, "monitor rabbit@a", why="it is due"))


@pytest.mark.parametrize(("scene", "command", "kind"), [row[:3] for row in COMMANDS], ids=IDS)
def test_a_command_waits_for_the_monitors_upkeep(
    bench: Bench, run: Run, monkeypatch: pytest.MonkeyPatch, scene: Scene, command: tuple[str, ...], kind: OperationKind
) -> None:
    """A grow is followed by a rebalance, as it is after a member's return."""
    store = bench.store(A)

    def end_upkeep(_seconds: float) -> None:
        upkeep = store.read_operation()
        store.apply(EndOperation(upkeep, "done", "it has ended"))
        if upkeep.kind is OperationKind.GROW:
            begin_as_monitor(bench, OperationKind.REBALANCE)

    scene(bench)
    begin_as_monitor(bench, OperationKind.GROW)
    monkeypatch.setattr(request, "Retry", partial(request.Retry, sleep=end_upkeep))
    code, document, said = run(*command, "--yes", "--no-wait", "--json")

    assert (code, json.loads(document)["operation"]) == (0, store.read_operation().id)
    assert store.read_operation().kind is kind
    assert [line for line in said.splitlines() if line.startswith("waiting")] == [
        "waiting up to 60 s for grow (by monitor rabbit@a) to end",
        "waiting up to 60 s for rebalance (by monitor rabbit@a) to end",
    ]


def test_the_wait_for_upkeep_has_a_deadline(bench: Bench, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    healthy(bench)
    begin_as_monitor(bench, OperationKind.REBALANCE)
    monkeypatch.setattr(request, "UPKEEP_SECONDS", 0.2)
    code, _, said = run("drain", "b", "--yes")

    assert (code, "busy: rebalance (by monitor rabbit@a)" in said) == (75, True)
    assert bench.store(A).read_operation().kind is OperationKind.REBALANCE


@pytest.mark.parametrize(
    ("kind", "option", "exit_code"), [(OperationKind.REPLACE, "--yes", 75), (OperationKind.REBALANCE, "--plan", 0)]
)
def test_there_is_no_wait_for_a_replacement_or_in_a_plan(
    bench: Bench, run: Run, kind: OperationKind, option: str, exit_code: int
) -> None:
    healthy(bench)
    begin_as_monitor(bench, kind)
    code, _, said = run("drain", "b", option)

    assert (code, "waiting" in said) == (exit_code, False)


def test_a_drained_member_is_not_drained_again(bench: Bench, run: Run) -> None:
    """A rolling restart that is run again goes on."""
    drained(bench)

    assert run("drain", "b", "--yes")[:2] == (0, "nothing to do: rabbit@b is already in maintenance\n")
    assert json.loads(run("drain", "b", "--yes", "--json")[1])["outcome"] == "done"


def test_h3_what_dies_with_a_node_is_listed(
    bench: Bench, run: Run, serve: Serve, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Queues whose only copy is there are named; without the operator's consent nothing is done."""
    rows = [
        {"name": "audit\x1b[2J", "vhost": "/fog", "type": "classic", "node": C},
        {"name": "tasks", "vhost": "/fog", "type": "quorum", "node": A, "members": list(NODES)},
    ]
    port = serve(json.dumps(rows).encode())
    lost(bench)
    seen = View(frozenset(NODES), frozenset((A, B)))
    monkeypatch.setenv("RABBITMQ_NODENAME", A)
    monkeypatch.setenv("RMQCLUSTER_MANAGEMENT_PORT", str(port))
    bench.write_heartbeat(A, view=seen, notes=("412 queues at 2/3 replicas",), findings=(f"{C} ",))
    code, _, said = run("forget", "c", "--node", C, "--yes")

    assert code == 1
    assert "Last known: 412 queues at 2/3 replicas" in said
    assert said.count("Last known") == 1, "nothing blocks its replacement"
    assert "LOST, their only copy is there (1): classic /fog audit\\x1b[2J." in said
    assert "Not seen from here: streams" in said
    assert "tasks" not in said
    assert "confirm with --accept-data-loss" in said
    assert bench.raw.exists(OPERATION_KEY) == 0
