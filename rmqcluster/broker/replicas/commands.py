"""Commands on queues and replicas: grow, rebalance, move leaders off a member, remove replicas of a forgotten node.

Leaders are not moved by `rabbitmq-queues rebalance`: that takes the node with the fewest leaders as its
destination even when it is down (sources of 3.10.8 to 4.3.6). Run with ten queues and one of three members down, it
moved nothing, stopped each queue for 30 s, and took 46 s on 3.10.8, more than 200 s on 4.3.6. Here a leader goes
only to a running replica that has caught up; RabbitMQ's own lock excludes a manual rebalance at the same time.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Protocol, TypeVar

from rmqcluster.base.retry import Retry
from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.replicas import disks, inspection, stream_coordinator
from rmqcluster.cluster.core.placement import Replica, Steps
from rmqcluster.cluster.core.queues import facts as q
from rmqcluster.cluster.core.queues import growth
from rmqcluster.cluster.core.queues.facts import Growth, Move, QueueHistory, QueueKind, QueueReport
from rmqcluster.cluster.core.upkeep import listed
from rmqcluster.errors import CommandFailed

T = TypeVar("T")

GROW_SECONDS = 240.0  # for all missing replicas; below the deadline of the operation
GROW_COMMAND_SECONDS = 60.0
FORGET_SECONDS = 100.0  # after which no command is started
FORGET_COMMAND_SECONDS = 100.0
SHRINK_SECONDS = 100.0
DRAIN_SECONDS = 100.0  # replicas are stopped one after the other
MOVE_SECONDS = 60.0
REPAIRED_SECONDS = 30.0  # for replicas to start under a new coordinator
PACED_SECONDS = 5.0  # the most that waiting for elections adds to a round of moves, however many they are
NAMES_AT_ONCE = 200  # what one command can do within its time
GROWN_AT_ONCE = 25  # they grow one after the other, and a command that times out blocks all operations for minutes
TAKEN_AT_ONCE = 50  # replicas that are added, and removed, between two inspections
_POLL_SECONDS = 0.5
_PROGRESS_SECONDS = 20.0  # replicas that are catching up delay the next ones (4.3)

# A transfer returns before its election. Elections that begin together wait for each other's writes, and publishers for
# all of them. So each is awaited, for half a second at most. When the time for that is up, the rest begin together.
_MOVE = """
Moves = %s,
Now = fun() -> erlang:monotonic_time(millisecond) end,
PacedUntil = Now() + %d,
Await = fun Again({Group, Host} = Heir, Until) ->
    Now() >= Until orelse Heir =:= rpc:call(Host, ra_leaderboard, lookup_leader, [Group], 500)
        orelse begin timer:sleep(5), Again(Heir, Until) end end,
Running = [atom_to_binary(N, utf8) || N <- case erlang:function_exported(rabbit_nodes, list_running, 0) of
    true -> rabbit_nodes:list_running(); false -> rabbit_nodes:all_running() end],
Move = fun([VHost, Name, From, To]) ->
    case rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)) of
        {ok, Q} ->
            {Ra, _} = amqqueue:get_pid(Q),
            Node = fun(Text) -> binary_to_existing_atom(Text, utf8) end,
            lists:member(To, Running) andalso
                ok =:= (catch ra:transfer_leadership({Ra, Node(From)}, {Ra, Node(To)})) andalso
                Await({Ra, Node(To)}, min(Now() + 500, PacedUntil));
        _ -> true end end,
Lock = {rebalance_queues, self()},
Answer = case global:set_lock(Lock, [node() | nodes()], 0) of
    false -> busy;
    true -> try length([M || M <- Moves, Move(M) =/= true]) after global:del_lock(Lock) end end,
base64:encode(iolist_to_binary(rabbit_json:encode(Answer)))."""

# RabbitMQ's statistics end with a question to the application controller, which while the VM stops answers nobody: five
# seconds of every stop (3.10.8). So they end here, while it still answers; a broker without them has no such handler.
_TRANSFER_LEADERS = """
_ = [code:ensure_loaded(M) || M <- [rabbit_nodes, rabbit_khepri]],
_ = gen_event:delete_handler(rabbit_event, rabbit_mgmt_db_handler, []),
Running = case erlang:function_exported(rabbit_nodes, list_running, 0) of
    true -> rabbit_nodes:list_running(); false -> rabbit_nodes:all_running() end,
Heirs = rabbit_maintenance:filter_out_drained_nodes_local_read(Running -- [node()]),
Nodes = fun(Q) -> case maps:get(nodes, amqqueue:get_type_state(Q), []) of
    Map when is_map(Map) -> maps:keys(Map); List -> List end end,
Give = fun(Q, Turn) ->
    case [N || N <- Nodes(Q), lists:member(N, Heirs)] of
        [] -> Turn;
        Fit ->
            {Ra, _} = amqqueue:get_pid(Q),
            To = lists:nth(Turn rem length(Fit) + 1, lists:sort(Fit)),
            _ = (catch ra:transfer_leadership({Ra, node()}, {Ra, To})),
            Turn + 1 end end,
Given = lists:foldl(Give, 0, rabbit_amqqueue:list_local_leaders()),
_ = case Heirs =/= [] andalso erlang:function_exported(rabbit_khepri, transfer_leadership, 1) of
    true -> (catch rabbit_khepri:transfer_leadership(Heirs)); false -> ok end,
base64:encode(iolist_to_binary(rabbit_json:encode(Given)))."""

RESTART_REPLICAS = """
Nodes = fun(Q) -> case maps:get(nodes, amqqueue:get_type_state(Q), []) of
    Map when is_map(Map) -> maps:keys(Map); List -> List end end,
_ = [catch rabbit_quorum_queue:restart_server({Ra, node()}) || Q <- rabbit_amqqueue:list(),
    amqqueue:get_type(Q) =:= rabbit_quorum_queue, lists:member(node(), Nodes(Q)),
    {Ra, _} <- [amqqueue:get_pid(Q)], whereis(Ra) =:= undefined],
base64:encode(<<"null">>)."""

# Queue by queue: one that fails, or has an unusual name, does not affect the others.
_ADD_MEMBERS = """
Node = binary_to_existing_atom(%s, utf8),
Exactly = fun(Name) ->
    iolist_to_binary([$^, [io_lib:format("\\\\x~2.16.0b", [Byte]) || <<Byte>> <= Name], "\\\\z"]) end,
VHost = Exactly(%s),
_ = [catch rabbit_quorum_queue:grow(Node, VHost, Exactly(Name), all) || Name <- %s],
base64:encode(<<"null">>)."""

_ADD_STREAMS = """
Node = binary_to_existing_atom(%s, utf8),
_ = [catch rabbit_stream_queue:add_replica(%s, Name, Node) || Name <- %s],
base64:encode(<<"null">>)."""

_REMOVE_STREAMS = """
Node = binary_to_existing_atom(%s, utf8),
_ = [catch rabbit_stream_queue:delete_replica(%s, Name, Node) || Name <- %s],
base64:encode(<<"null">>)."""

# `rabbitmq-queues shrink` of 4.3 refuses a node that is not a running member.
_DELETE_MEMBERS = """
Node = binary_to_atom(%s, utf8),
Keys = [rpc:async_call(node(), rabbit_quorum_queue, delete_member, [VHost, Name, Node]) || [VHost, Name] <- %s],
_ = [rpc:yield(Key) || Key <- Keys],
base64:encode(<<"null">>)."""

# 3.10 keeps the forgotten node as a voter of the stream coordinator, and refuses to delete replicas on nodes that are
# down unless the coordinator itself is asked.
_DELETE_STREAMS = """
Node = binary_to_atom(%s, utf8),
_ = code:ensure_loaded(rabbit_stream_coordinator),
Delete = fun(VHost, Name) ->
    {ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
    rabbit_stream_coordinator:delete_replica(maps:get(name, amqqueue:get_type_state(Q)), Node) end,
_ = [catch Delete(VHost, Name) || [VHost, Name] <- %s],
_ = (catch ra:remove_member({rabbit_stream_coordinator, node()}, {rabbit_stream_coordinator, Node})),
base64:encode(<<"null">>)."""

# No majority may be left to agree to the deletion: then only its record is deleted (4.x takes a queue, 3.10 its name).
_DELETE_QUEUES = """
User = <<"rmqcluster">>,
Delete = fun(VHost, Name) ->
    Resource = rabbit_misc:r(VHost, queue, Name),
    Known = case rabbit_amqqueue:lookup(Resource) of {ok, Q} -> [Q]; _ -> [] end,
    case catch [{ok, _} = rabbit_amqqueue:delete(Found, false, false, User) || Found <- Known] of
        [_] -> ok;
        _ -> [catch rabbit_amqqueue:internal_delete(What, User) || What <- Known ++ [Resource]] end end,
_ = [catch Delete(VHost, Name) || [VHost, Name] <- %s],
base64:encode(<<"null">>)."""

_WHO_LISTS = """
Node = binary_to_atom(%s, utf8),
_ = code:ensure_loaded(rabbit_nodes),
{List, Running} = case erlang:function_exported(rabbit_nodes, list_members, 0) of
    true -> {list_members, rabbit_nodes:list_running()}; false -> {all, rabbit_nodes:all_running()} end,
Answers = lists:zip(Running, erpc:multicall(Running, rabbit_nodes, List, [], 10000)),
Streams = case whereis(rabbit_stream_coordinator) =/= undefined
        andalso ra:members({rabbit_stream_coordinator, node()}, 10000) of
    {ok, Coordinators, _} -> [<<"the stream coordinator">> || {_, Where} <- Coordinators, Where =:= Node];
    _ -> [] end,
base64:encode(iolist_to_binary(rabbit_json:encode([N || {N, Answer} <- Answers, case Answer of
    {ok, Listed} -> lists:member(Node, Listed); _ -> true end] ++ Streams)))."""


class Tools(Protocol):
    """The part of `Ctl` that is needed."""

    def run(self, tool: str, *arguments: str, deadline_seconds: float) -> str: ...

    def eval_json(self, expression: str, *, deadline_seconds: float) -> object: ...

    def read_json(self, expression: str, *, deadline_seconds: float) -> object: ...


class Replicas:
    """The part of port `Commands` that is about queues; slow, for a worker. Every method raises CommandFailed."""

    def __init__(
        self,
        tools: Tools,
        node: str,
        default_target: int,
        *,
        sleep: Callable[[float], None] = time.sleep,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._tools, self._node, self._default = tools, node, default_target
        self._sleep, self._monotonic = sleep, monotonic
        self._within = partial(Retry, every=_POLL_SECONDS, sleep=sleep, monotonic=monotonic)
        self._history = QueueHistory()

    def queues(self, deadline_seconds: float = inspection.DEADLINE_SECONDS, *, with_disks: bool = False) -> QueueReport:
        """All queues with their replicas, leaders, and which have caught up; one process, whatever their number.

        A second one measures the disks, if a replica is missing or has crashed, or `with_disks` asks for it.
        The stream coordinator is asked only while a stream is interrupted.
        """
        answer = self._tools.read_json(inspection.EXPRESSION, deadline_seconds=deadline_seconds)
        report = inspection.parse(answer, self._node)
        if any(queue.is_interrupted_stream(report.running) for queue in report.queues):
            with suppress(CommandFailed):  # its state stays unknown, which starts no repair
                question = stream_coordinator.lost_actions(report.running)
                answer = self._tools.read_json(question, deadline_seconds=stream_coordinator.DEADLINE_SECONDS)
                report = stream_coordinator.with_lost_actions(report, answer)
        report = self._history.judge(report, self._monotonic())
        with_disks = with_disks or any(part.has_crashed for part in report.down_parts)
        if with_disks or growth.withheld(report, self._default):  # unmeasured, every missing replica is withheld
            with suppress(CommandFailed):  # the room stays unknown, which the status reports
                answer = self._tools.read_json(disks.EXPRESSION, deadline_seconds=disks.DEADLINE_SECONDS)
                return replace(report, disks=disks.parse(answer, self._node))
        return report

    def grow(self) -> None:
        """Bring every queue to its own target on the running members that are not drained and have room.

        Replicas that an interrupted forget left on other nodes are removed first: they count as voters.
        """
        deadline = self._monotonic() + GROW_SECONDS
        most, progress_at = None, self._monotonic()
        while True:
            report = self.queues()
            usable = report.running - report.drained
            left = growth.missing_count(report, usable, self._default)
            if left == 0:
                return
            now = self._monotonic()
            # What is left need not fall: further replicas become due as earlier ones are done.
            placed = sum(len(queue.members & report.members) for queue in report.queues) - len(q.strays(report))
            if most is None or placed > most:
                most, progress_at = placed, now
            if now >= deadline or now - progress_at >= _PROGRESS_SECONDS:
                raise CommandFailed(f"{left} replicas of queues could not be added yet")
            for node in sorted({stray for _, stray in q.strays(report)}):
                self._take_off(report, node, delete=False)
            for replicas in growth.missing(report, usable, self._default):
                self._add(replicas)
            self._sleep(_POLL_SECONDS)

    def rebalance(self, seen: QueueReport | None = None) -> None:
        """Spread the leaders of quorum queues over the running members that are not drained.

        `seen` saves the first inspection if it shows what to move: a replica that lags now, or a leader that has moved,
        refuses. It is never taken as proof that nothing is left to move.
        """
        known = [seen] if seen is not None and _spreading(seen) else []
        moves = self._within(MOVE_SECONDS).until_gone(
            lambda: _spreading(known.pop() if known else self.queues()), self._move
        )
        if moves:
            raise CommandFailed(f"queues whose leaders did not move: {len(moves)}, {moves[0].name} first")

    def repair_streams(self, seen: QueueReport) -> None:
        """Move the stream coordinator's leader; returns when the untracked streams of `seen` run all their replicas."""
        untracked = q.untracked_streams(seen)
        move = stream_coordinator.move_leader(seen.running - seen.drained)
        if self._tools.eval_json(move, deadline_seconds=stream_coordinator.DEADLINE_SECONDS) is not True:
            raise CommandFailed(f"no other member could take over the stream coordinator for {listed(untracked)}")

        def interrupted() -> tuple[str, ...]:
            streams = (queue for queue in self.queues().queues if queue.label in untracked)
            return tuple(stream.label for stream in streams if stream.is_interrupted_stream(seen.running))

        if left := self._within(REPAIRED_SECONDS).until_gone(interrupted):
            raise CommandFailed(f"moving the stream coordinator did not bring back the replicas of {listed(left)}")

    def take(self, steps: Steps) -> None:
        """Take some of these steps, as many as fit into the time of one round; the next inspection shows the rest."""
        self._move(tuple(steps.lead[:NAMES_AT_ONCE]))
        for (kind, node, vhost), names in _grouped(steps.remove[:TAKEN_AT_ONCE]).items():
            if kind is QueueKind.QUORUM:
                expression = _DELETE_MEMBERS % (as_json(node), as_json([[vhost, name] for name in names]))
            else:
                expression = _REMOVE_STREAMS % (as_json(node), as_json(vhost), as_json(names))
            self._tools.eval_json(expression, deadline_seconds=SHRINK_SECONDS)
        for (kind, node, vhost), names in _grouped(steps.add[:TAKEN_AT_ONCE]).items():
            self._add(Growth(kind, node, vhost, frozenset(names)))

    def prepare_stop(self, seconds: float) -> None:
        """Give the leaders of this member's queues to other members, within so many seconds.

        A drain would take 52 s for 270 leaders on 4.3.6 and close the member's ports first (this: 1 s).

        This also ends the broker's statistics. Clients stay connected. It does not wait: a replica that lags refuses,
        and the queue elects another.
        """
        self._tools.eval_json(_TRANSFER_LEADERS, deadline_seconds=seconds)

    def drain(self) -> tuple[str, ...]:
        """Enter maintenance: no client, no leader, and no running replica of a quorum queue; ends with the process.

        Returns the streams that it may still lead.
        """
        self._tools.run("rabbitmq-upgrade", "drain", deadline_seconds=DRAIN_SECONDS)
        led = None
        with suppress(CommandFailed):  # it is in maintenance all the same
            led = self._tools.eval_json(stream_coordinator.drain(), deadline_seconds=MOVE_SECONDS)
        return tuple(led) if isinstance(led, list) else ("its streams",)

    def revive(self) -> None:
        """Leave maintenance, with all replicas running again (3.10 leaves those stopped that led at the drain)."""
        self._tools.run("rabbitmq-upgrade", "revive", deadline_seconds=DRAIN_SECONDS)
        self._tools.eval_json(RESTART_REPLICAS, deadline_seconds=DRAIN_SECONDS)

    def forget(self, node: str, *, leave_streams: bool = False) -> None:
        """Remove `node`, which does not run, from the cluster; returns when nothing lists it any more.

        `leave_streams`: except streams, whose replicas cannot be removed if their majority is gone (3.10).

        RabbitMQ 3.10 ignores partial failures and 4.x reports them with the node already removed; so what is
        left is searched for and removed again. Queues whose only replica was there are deleted, as RabbitMQ deletes the
        node's classic queues: the caller has got consent before.
        """
        ends_at = self._monotonic() + FORGET_SECONDS
        kept = (QueueKind.CLASSIC, QueueKind.STREAM) if leave_streams else (QueueKind.CLASSIC,)
        trouble = ""
        if node in self.queues().members:
            try:
                self._tools.run("rabbitmqctl", "forget_cluster_node", node, deadline_seconds=FORGET_COMMAND_SECONDS)
            except CommandFailed as error:
                if error.timed_out or node in self.queues().members:
                    raise
                trouble = f" ({error})"  # it is removed; what the command could not do is done below

        def listing() -> list[tuple[str, QueueReport]]:
            report = self.queues()
            held = [queue.label for queue in report.queues if queue.kind not in kept and node in queue.members]
            return [(where, report) for where in (*self._listing(node), *held[:4])]

        left = self._within(ends_at - self._monotonic()).until_gone(  # members learn it one by one
            listing, lambda found: self._take_off(found[0][1], node, delete=True)
        )
        if left:
            where = ", ".join(where for where, _ in left)
            raise CommandFailed(f"{node} is still listed by {where}{trouble}")

    def _listing(self, node: str) -> list[str]:
        """Who lists `node`: running members, including those that did not answer, and the stream coordinator."""
        answer = self._tools.read_json(_WHO_LISTS % as_json(node), deadline_seconds=inspection.DEADLINE_SECONDS)
        return [str(name) for name in answer] if isinstance(answer, list) else [self._node]

    def _take_off(self, report: QueueReport, node: str, delete: bool) -> None:
        """Remove the replicas that are listed on `node`, which is no longer a member; nothing if it is one.

        `delete`: also the queues whose only replica was there.
        """
        if node in report.members:
            return
        held = [queue for queue in report.queues if queue.is_replicated and node in queue.members]
        lost = [[queue.vhost, queue.name] for queue in held if delete and queue.members == {node}]
        for some in _chunks(lost, NAMES_AT_ONCE):
            self._tools.eval_json(_DELETE_QUEUES % as_json(some), deadline_seconds=SHRINK_SECONDS)
        held = [queue for queue in held if queue.members != {node}]
        quorum = [[queue.vhost, queue.name] for queue in held if queue.kind is QueueKind.QUORUM]
        for some in _chunks(quorum, NAMES_AT_ONCE):
            self._tools.eval_json(_DELETE_MEMBERS % (as_json(node), as_json(some)), deadline_seconds=SHRINK_SECONDS)
        streams = [[queue.vhost, queue.name] for queue in held if queue.kind is QueueKind.STREAM]
        for some in _chunks(streams, NAMES_AT_ONCE) if streams else ([],):
            expression = _DELETE_STREAMS % (as_json(node), as_json(some))
            self._tools.eval_json(expression, deadline_seconds=SHRINK_SECONDS)

    def _add(self, replicas: Growth) -> None:
        for names in _chunks(sorted(replicas.names), GROWN_AT_ONCE):
            template = _ADD_MEMBERS if replicas.kind is QueueKind.QUORUM else _ADD_STREAMS
            expression = template % (as_json(replicas.node), as_json(replicas.vhost), as_json(names))
            self._tools.eval_json(expression, deadline_seconds=GROW_COMMAND_SECONDS)

    def _move(self, moves: tuple[Move, ...]) -> None:
        for some in _chunks(moves, NAMES_AT_ONCE):
            paced_ms = 1000 * PACED_SECONDS * len(some) / len(moves)
            wanted = as_json([[move.vhost, move.name, move.source, move.to] for move in some])
            answer = self._tools.eval_json(_MOVE % (wanted, paced_ms), deadline_seconds=MOVE_SECONDS)
            if answer == "busy":
                raise CommandFailed("another rebalance of queues is in progress (rebalance_in_progress)")


def _spreading(report: QueueReport) -> tuple[Move, ...]:
    return q.rebalance_moves(report, report.running - report.drained)


def _grouped(replicas: Sequence[Replica]) -> dict[tuple[QueueKind, str, str], list[str]]:
    """Kind, node and virtual host -> names of queues."""
    groups: dict[tuple[QueueKind, str, str], list[str]] = {}
    for queue, node in replicas:
        groups.setdefault((queue.kind, node, queue.vhost), []).append(queue.name)
    return groups


def _chunks(things: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    return (things[start : start + size] for start in range(0, len(things), size))
