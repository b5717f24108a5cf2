"""Acts on replicas: what is tried again, when it is given up, and what a broker's answer has to look like."""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from unittest.mock import Mock

import pytest

from rmqcluster.broker.erlang import as_json, quoted
from rmqcluster.broker.replicas import disks, inspection
from rmqcluster.broker.replicas.commands import PACED_SECONDS, Replicas
from rmqcluster.broker.replicas.recovery import Recovery
from rmqcluster.cluster.core.queues.facts import MemberDisk, Move, QueueFacts, QueueKind, QueueReport
from rmqcluster.cluster.core.queues.plugin_data import PluginData
from rmqcluster.errors import CommandFailed

A, B, C = "rabbit@a", "rabbit@b", "rabbit@c"
HELD = (0, 0, None, False, [])  # messages, bytes, limit, dead letters, lagging replicas
DF = "Filesystem 1024-blocks Used Available Capacity Mounted on\n/dev/my disk 9000000 1000000 %d 12%% /var/lib\n"
DISK = {"replicas": [["/", "q", 2**20]], "df": DF % 8_000_000, "free": 1, "limit": 2**30, "machine": "m\n"}


@dataclass
class Tools:
    """A broker with one quorum queue; remembers what was run, and takes `slow` looks to show a change."""

    replicas: set[str] = field(default_factory=lambda: {A})
    leader: str | None = A
    members: set[str] = field(default_factory=lambda: {A, B, C})
    running: set[str] = field(default_factory=lambda: {A, B, C})
    done: list[str] = field(default_factory=list)
    refuses: CommandFailed | None = None
    works: bool = True
    now: float = 0.0
    disk: dict[str, object] = field(default_factory=lambda: dict(DISK))
    measurements: int = 0
    unlisted: set[str] = field(default_factory=set)  # RabbitMQ adds no replica on these members

    def run(self, tool: str, *arguments: str, deadline_seconds: float) -> str:
        self.done.append(" ".join((tool, *arguments)))
        if arguments[0] == "forget_cluster_node":
            if self.refuses is not None and self.refuses.timed_out:
                raise self.refuses
            self.members.discard(arguments[1])
            if self.refuses is not None:
                raise self.refuses
        return ""

    def eval_json(self, expression: str, *, deadline_seconds: float) -> object:
        if expression == inspection.EXPRESSION:
            row = ["/", "q", "quorum", True, self.leader, *([sorted(self.replicas)] * 3), None, False, *HELD, {}]
            nodes = {"members": sorted(self.members), "running": sorted(self.running & self.members), "drained": []}
            nodes |= {"room": [], "provisioned": ["", []]}
            parts = {
                node: {"down": [], "tries": [], "unlisted": [["/", "q"]] if node in self.unlisted else []}
                for node in nodes["running"]
            }
            return {**nodes, "queues": [row], "parts": parts}
        if ", settle, " in expression:
            node = next(one for one in (A, B, C) if as_json([one]) in expression)
            self.done.append(f"settle {node}")
            self.unlisted -= {node} if self.works else set()
            return {node: [] if self.works else [["/", "q", "timeout"]]}
        if expression == disks.EXPRESSION:
            self.measurements += 1
            return dict.fromkeys(self.running, self.disk)
        if ":add_to_queues(" in expression:
            node = next(one for one in (A, B, C) if as_json(one) in expression)
            self.done.append(f"grow {node}")
            if node in self.unlisted or not self.works:
                return [["/", "q", "already_started" if node in self.unlisted else "enospc"]]
            self.replicas.add(node)
            return []
        if ":delete_lost(" in expression:
            self.done.append("delete")
            self.replicas.clear()
            return None
        if ":remove_from_queues(" in expression:
            self.done.append("shrink")
            self.replicas -= self.replicas - self.members if self.works else set()
        if ":move(" in expression or ":give_up(" in expression:
            self.done.append("move")
            return "busy" if not self.works else 0
        if ":who_lists(" in expression:
            return [A] if B in self.members else []
        return None

    def sleep(self, seconds: float) -> None:
        self.now += seconds

    read_json = eval_json


def acts(tools: Tools, default: int = 3) -> Replicas:
    return Replicas(tools, A, default, sleep=tools.sleep, monotonic=lambda: tools.now)


def test_grow_goes_on_until_every_replica_is_there() -> None:
    """One running member after the other gets its replica, then nothing more is done."""
    tools = Tools()
    acts(tools).grow()
    assert tools.done == ["grow rabbit@b", "grow rabbit@c"]

    acts(tools).grow()
    assert len(tools.done) == 2


def test_grow_that_makes_no_progress_is_given_up() -> None:
    """Growth says nothing of queues that failed, so the replicas are counted; not forever."""
    tools = Tools(works=False)

    with pytest.raises(CommandFailed, match="2 replicas of queues could not be added"):
        acts(tools).grow()
    assert tools.now < 60


def test_grow_first_settles_what_an_interrupted_addition_has_left() -> None:
    tools = Tools(replicas={A, B}, unlisted={C})
    acts(tools).grow()

    assert tools.done == ["settle rabbit@c", "grow rabbit@c"]
    assert tools.replicas == {A, B, C}


def test_reports_have_the_reasons_for_failed_growth_until_it_succeeds() -> None:
    """Where a replica could not be settled, that is the cause, and `already_started` only follows from it."""
    tools = Tools(unlisted={C}, works=False)
    replicas = acts(tools)
    with pytest.raises(CommandFailed):
        replicas.grow()
    assert replicas.queues().refusals == {("/", "q", B): "enospc", ("/", "q", C): "timeout"}

    tools.works = True
    replicas.grow()
    assert not replicas.queues().refusals


@pytest.mark.parametrize(
    ("disk", "is_grown"),
    [
        ({"df": DF % (2**20 + 100), "free": 2**40}, False),  # RabbitMQ's own figure is older
        ({"df": "", "free": 2**40}, True),
        ({"df": "", "free": None}, False),
        ({"limit": None}, False),
        ({"replicas": []}, False),
        ({"replicas": "nonsense"}, False),
    ],
)
def test_grow_adds_only_what_is_known_to_fit(disk: dict[str, object], is_grown: bool) -> None:
    """And it does not fail for the rest, which the status reports."""
    tools = Tools(disk=DISK | disk)
    acts(tools).grow()

    assert tools.replicas == ({A, B, C} if is_grown else {A})


def test_disks_are_measured_only_when_a_replica_may_be_added() -> None:
    tools = Tools(replicas={A, B, C})

    assert (acts(tools).queues().disks, tools.measurements) == ({}, 0)
    assert acts(tools).queues(with_disks=True).disks[B] == MemberDisk(8_192_000_000 - 2**30, "m", {("/", "q"): 2**20})


def test_grow_first_takes_replicas_off_forgotten_nodes() -> None:
    """What an interrupted forget left would count as a voter."""
    tools = Tools(replicas={A, "rabbit@gone", B})
    acts(tools).grow()

    assert tools.done[0] == "shrink"
    assert tools.replicas == {A, B, C}


@pytest.mark.parametrize(
    ("running", "first"), [({A, C}, "shrink"), ({A, B, C}, "rabbitmqctl forget_cluster_node rabbit@b")]
)
def test_forget_first_removes_the_replicas_of_a_member_only_if_it_is_down(running: set[str], first: str) -> None:
    """RabbitMQ's command would wait for a silent host once for each queue."""
    tools = Tools(replicas={A, B, C}, running=running)
    acts(tools).forget(B)

    assert tools.done[0] == first
    assert (tools.members, tools.replicas) == ({A, C}, {A, C})


def test_forget_goes_no_further_once_the_member_has_returned() -> None:
    class Returning(Tools):
        def eval_json(self, expression: str, *, deadline_seconds: float) -> object:
            self.running.add(B)
            return super().eval_json(expression, deadline_seconds=deadline_seconds)

    tools = Returning(replicas={A, B, C}, running={A, C})
    with pytest.raises(CommandFailed, match="rabbit@b has returned"):
        acts(tools).forget(B)

    assert (tools.done, tools.members) == (["shrink"], {A, B, C})


@dataclass
class WithBootState(Tools):
    """B's broker is connected. As from RabbitMQ 4.3.8 on, it is forgotten only in the boot state `stopped`."""

    states: list[str] = field(default_factory=list)  # one for each question; the last one lasts

    def run(self, tool: str, *arguments: str, deadline_seconds: float) -> str:
        if self.states[0] != "stopped":
            raise CommandFailed("rabbitmqctl failed (exit 75)")
        return super().run(tool, *arguments, deadline_seconds=deadline_seconds)

    def read_json(self, expression: str, *, deadline_seconds: float) -> object:
        if expression != inspection.EXPRESSION and "rabbit_boot_state, get" in expression:
            return [self.states.pop(0) if len(self.states) > 1 else self.states[0]]
        return self.eval_json(expression, deadline_seconds=deadline_seconds)


@pytest.mark.parametrize(
    ("state", "words"), [("booting", "booting"), ("core_started", "booting"), ("stopping", "stopping")]
)
def test_forget_takes_no_replica_from_a_member_that_boots_or_stops(state: str, words: str) -> None:
    tools = WithBootState(replicas={A, B, C}, running={A, C}, states=[state])

    with pytest.raises(CommandFailed, match=f"rabbit@b is still {words}, so it stays a member. To remove it, stop"):
        acts(tools).forget(B)
    assert (tools.done, tools.members) == ([], {A, B, C})


def test_forget_names_a_boot_that_began_meanwhile() -> None:
    tools = WithBootState(replicas={A, B, C}, running={A, C}, states=["stopped", "booting"])

    with pytest.raises(CommandFailed, match="rabbit@b is still booting"):
        acts(tools).forget(B)


def test_forget_removes_a_member_whose_application_is_stopped() -> None:
    """A member that retires is in that state."""
    tools = WithBootState(replicas={A, B, C}, running={A, C}, states=["stopped"])
    acts(tools).forget(B)

    assert tools.members == {A, C}


def test_a_drain_that_fails_reconnects_the_federation_links() -> None:
    tools = Mock()
    tools.read_json.return_value = {"count": 1, "cluster_name": "fog", "is_named": True, "drain_disconnects": True}
    tools.run.side_effect = CommandFailed("the drain took too long")
    with pytest.raises(CommandFailed, match="took too long"):
        Replicas(tools, A, 3).drain()

    drain, afterwards = tools.mock_calls[-2:]
    assert drain.args == ("rabbitmq-upgrade", "drain")
    assert ":reconnect()" in afterwards.args[0]


def test_forget_looks_for_what_is_left() -> None:
    """A forget that reports trouble with the node out goes on with what was left of it."""
    tools = Tools(replicas={A, B}, running={A, C}, leader=None, refuses=CommandFailed("could not shrink"))
    acts(tools).forget(B)

    assert tools.done == ["rabbitmqctl forget_cluster_node rabbit@b", "shrink"]
    assert (tools.members, tools.replicas) == ({A, C}, {A})


def test_forget_of_a_stranger_only_cleans_up() -> None:
    """Done twice, it does nothing the second time."""
    tools = Tools(replicas={A, C}, members={A, C})
    acts(tools).forget(B)

    assert tools.done == []


def test_forget_deletes_what_had_its_only_replica_there() -> None:
    """It would list the node forever."""
    tools = Tools(replicas={B}, running={A, C}, leader=None)
    acts(tools).forget(B)

    assert tools.done[1:] == ["delete"]


def test_forget_that_leaves_something_fails() -> None:
    """Who still lists the node is reported, with the command's own words."""
    refusal = CommandFailed("could not shrink")
    tools = Tools(replicas={A, B}, running={A, C}, refuses=refusal, works=False)

    with pytest.raises(CommandFailed, match=r"rabbit@b is still listed by / q \(could not shrink\)"):
        acts(tools).forget(B)


def test_a_forget_without_an_answer_is_unknown() -> None:
    """Nothing is tried after it: it may still be at work."""
    tools = Tools(refuses=CommandFailed("no answer", timed_out=True))

    with pytest.raises(CommandFailed) as failed:
        acts(tools).forget(B)
    assert failed.value.timed_out
    assert len(tools.done) == 1


def test_a_rebalance_by_somebody_else_is_told() -> None:
    """Ours and one by hand never run at the same time."""
    tools = Tools(replicas={A, B, C}, leader=C, works=False)
    tools.running -= {C}  # its leader can only leave

    with pytest.raises(CommandFailed, match="rebalance_in_progress"):
        acts(tools).rebalance()


def test_a_rebalance_begins_with_what_was_seen_already() -> None:
    """Each look costs a process: what it showed to be moved is moved, and then it is looked whether it came true."""
    tools = Tools(replicas={A, B, C}, leader=C)
    seen = replace(acts(tools).queues(), running=frozenset({A, B}))
    acts(tools).rebalance(seen)

    assert tools.done == ["move"]


def test_a_rebalance_looks_anew_where_nothing_was_seen_to_move() -> None:
    """Leaders move without a word to us: who asks for them to be spread is not answered from an old look."""
    tools = Tools(replicas={A, B, C}, leader=C)
    seen = acts(tools).queues()
    tools.running -= {C}  # its leader can only leave

    with pytest.raises(CommandFailed, match="did not move"):
        acts(tools).rebalance(seen)


@pytest.mark.parametrize("count", [1, 1500])
def test_the_time_for_awaiting_elections_does_not_grow_with_the_queues(count: int) -> None:
    tools = Mock()
    Replicas(tools, A, 3)._move(tuple(Move("/", f"q{number}", A, B) for number in range(count)))

    allowed_ms = re.findall(r":move\(\S+ (\d+)\)", str(tools.eval_json.call_args_list))
    assert sum(map(int, allowed_ms)) == pytest.approx(1000 * PACED_SECONDS, abs=10)


def test_leaders_that_do_not_move_are_told_in_time() -> None:
    """A transfer is only a request: its result is checked."""
    tools = Tools(replicas={A, B, C}, leader=C)
    tools.running -= {C}

    with pytest.raises(CommandFailed, match="queues whose leaders did not move: 1"):
        acts(tools).rebalance()


@pytest.mark.parametrize(
    ("version", "steps"),
    [("3.10.8", ["rabbitmqctl force_boot"]), ("4.3.6", []), (None, ["rabbitmqctl force_boot"])],
)
def test_only_mnesia_is_told_to_boot_alone(version: str | None, steps: Sequence[str]) -> None:
    """Khepri is released while it waits, and takes a `force_boot` for done without doing it."""
    tools = Tools()
    Recovery(tools, acts(tools), A, version).prepare_boot()

    assert tools.done == list(steps)


@pytest.mark.parametrize(
    ("replicas", "is_deleted"), [({B}, True), ({B, C}, True), ({A}, False), ({A, B}, False), ({A, B, C}, False)]
)
def test_recovery_deletes_a_queue_only_if_all_its_replicas_are_lost(replicas: set[str], is_deleted: bool) -> None:
    tools = Tools(replicas=set(replicas), running={A}, leader=None)
    tools.works = A in replicas  # without a running replica, none can be removed
    Recovery(tools, acts(tools), A, "4.2.5").settle(frozenset({B, C}))

    assert ("delete" in tools.done) is is_deleted
    assert tools.members == {A}
    assert tools.replicas == (set() if is_deleted else {A})


ROW = ["/fog", 'q"\\é', "quorum", True, A, [A, B], [A, B], [A], 1, False, 7, 70, 9, True, [[B, 4, False], [C, 4, True]]]
ROW.append({"unacknowledged": 2, "auto_delete": False, "mirrored": False})
NODES = {"members": [A, B], "running": [A], "drained": [B], "room": [[A, "disk", 5, 1.5], [A, "memory", None, 2]]}
NODES["provisioned"] = ["s", [["queue", "/fog", "q"]]]


def test_an_answer_is_read_once_per_queue() -> None:
    """A queue that is listed as there and as down is one queue."""
    read = inspection.parse({**NODES, "queues": [ROW, ROW], "on_purpose": {"/fog": ["q*"]}}, A)

    both = frozenset({A, B})
    facts = QueueFacts("/fog", 'q"\\é', QueueKind.QUORUM, True, A, both, both, frozenset({A}), 1)
    made = frozenset({("queue", "/fog", "q")})
    facts = replace(facts, messages=7, size_bytes=70, limit=9, dead_letters=True, unacknowledged=2, on_purpose=True)
    facts = replace(facts, behind=frozenset({(B, 4)}), unresponsive=frozenset({B}))
    assert read.plugin_data == PluginData(unread=both)
    assert read.repair_tries is None  # no broker has reported any
    assert replace(read, plugin_data=PluginData(), repair_tries={}) == QueueReport(
        (facts,), both, frozenset({A}), frozenset({B}), {f"disk {A}": (5, 1.5)}, provisioned=("s", made)
    )


@pytest.mark.parametrize(
    "change",
    [
        lambda answer: None,
        lambda answer: {"queues": []},
        lambda answer: {**answer, "queues": [ROW[:5]]},
        lambda answer: {**answer, "queues": [[*ROW[:5], "a", *ROW[6:]]]},
        lambda answer: {**answer, "queues": [[*ROW[:2], "strange", *ROW[3:]]]},
    ],
)
def test_an_answer_of_another_shape_is_a_failure(change: Callable[[dict[str, object]], object]) -> None:
    """Never a wrong report."""
    with pytest.raises(CommandFailed, match="in an unknown form"):
        inspection.parse(change({**NODES, "queues": [ROW]}), A)


def test_names_cannot_become_code() -> None:
    """Whatever a queue is called, it stays a value inside the expression."""
    assert quoted('a"b\\') == '"a\\"b\\\\"'
    assert '"' not in as_json('">>), halt(). %').removeprefix('rabbit_json:decode(base64:decode(<<"').removesuffix(
        '">>))'
    )


def test_a_rebalance_goes_on_for_as_long_as_leaders_move() -> None:
    """Only one leader moves every 30 s."""
    tools = Tools()
    both = frozenset({A, B})

    class Slow(Replicas):
        def look(self, deadline_seconds: float = 0) -> QueueReport:
            leaders = {f"q{number}": B if number < tools.now // 30 else A for number in range(10)}
            queues = (
                QueueFacts("/", name, QueueKind.QUORUM, True, leaders[name], both, both, both) for name in leaders
            )
            return QueueReport(tuple(queues), both, both)

    Slow(tools, A, 2, sleep=tools.sleep, monotonic=lambda: tools.now).rebalance()

    assert tools.now == 150
