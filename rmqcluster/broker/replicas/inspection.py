"""One inspection of all queues with one `eval` on this member's broker: the expression, and the parser of its answer.

Whether a replica has caught up is measured: first every running node reports what its replicas have
applied, then every node reports it again; a follower that has reached by then what its leader had applied before has
caught up. All nodes are asked in parallel, each for all its replicas at once, so thousands of queues cost two
calls per node. Code is sent to a node as parsed expressions, never as functions: those only run on nodes
with the very same code.

- Replicas of quorum queues: from 4.x `ra:key_metrics`, current counters; before, a local query of each replica
  (the metrics of 3.10 are up to 5 s old).
- A replica that was killed, or failed to start, leaves its row in `ra_state`.
- A follower applies entries before they are on its disk, so only what it has also written counts.
- A follower that seems to lag is asked itself. On an idle queue it may not apply its last entry, or count a snapshot,
  until the next entry arrives. If it has written that far in the leader's term, its log equals the leader's.
- Counters also look right when nothing moves. So in the second round each replica has to answer a ping, and a leader
  with uncommitted entries has to commit one, within two seconds. A replica that loads its log or a snapshot is exempt.
- Replicas of streams: the counters of the `osiris` processes that run. The writer of the latest epoch leads, and a
  process of an earlier epoch is no replica of it. One that loads its log is online, and neither lags nor has caught up.
- Messages: the counters of the queue's leader, up to 5 s old; `limit` only where publishers are refused beyond it.
- Dead letters: a queue with a message TTL and a dead-letter exchange is taken for a delay queue, as Celery's are.
  One that only such queues feed, and that dead-letters itself, is the working queue of a retry loop.
- Mirrors: only synchronised ones hold all messages. RabbitMQ 4 has none, nor the function that lists them.
- Queues: `list` and `list_down` together have those of nodes that are down as well, some of them twice (3.10 to
  4.3). Exclusive queues are left out.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from rmqcluster.broker.definitions import leftovers
from rmqcluster.broker.erlang import function_in, quoted
from rmqcluster.broker.replicas import broker_parts, plugin_tables
from rmqcluster.cluster.core.queues import on_purpose
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport
from rmqcluster.cluster.core.queues.helpers import MIGRATION, MIGRATION_REPORT
from rmqcluster.cluster.core.queues.migration import MigrationFacts
from rmqcluster.cluster.core.queues.temporary import StrandedQueues
from rmqcluster.errors import CommandFailed

DEADLINE_SECONDS = 40.0  # two rounds of 10 s for nodes that hang, the tool itself, a long list on a slow machine

_ON_NODE = """
Streams = %s(),
_ = code:ensure_loaded(ra),
Current = erlang:function_exported(ra, key_metrics, 1),
States = [Row || Row <- ets:tab2list(ra_state), is_pid(whereis(element(1, Row)))],
Until = erlang:monotonic_time(millisecond) + 2000,
Left = fun() -> max(0, Until - erlang:monotonic_time(millisecond)) end,
Loading = fun(Row) -> lists:member(element(2, Row), [recover, recovered, receive_snapshot]) end,
Pings = [{element(1, Row), gen_statem:send_request(element(1, Row), ping)} || Probe, Row <- States, not Loading(Row)],
Pongs = maps:from_list([{Name, case gen_statem:wait_response(Ping, Left()) of {reply, _} -> true; _ -> false end}
    || {Name, Ping} <- Pings]),
LogEnds = maps:from_list([{Ra, End} || not Current, {{resource, _, _, _} = Key, _, _, _, _, End, _}
    <- ets:tab2list(ra_metrics), {ok, Q} <- [rabbit_amqqueue:lookup(Key)], {Ra, _} <- [amqqueue:get_pid(Q)]]),
Position = fun(Name) -> case Current of
    true ->
        M = ra:key_metrics({Name, node()}),
        Applied = maps:get(last_applied, M, -1),
        Written = case M of #{state := follower, last_written_index := Last} -> Last; _ -> Applied end,
        {maps:get(term, M, 0), min(Applied, Written), maps:get(last_index, M, -1)};
    false ->
        case maps:get(Name, Pongs, true) andalso (catch ra:local_query({Name, node()}, {erlang, is_map, []}, 1000)) of
            {ok, {{Index, Term}, _}, _} -> {Term, Index, maps:get(Name, LogEnds, -1)};
            _ -> {0, -1, -1} end end end,
Commits = fun Again(Name, Index) -> element(2, Position(Name)) > Index
    orelse (Left() > 0 andalso timer:sleep(10) =:= ok andalso Again(Name, Index)) end,
Reached = fun Again(Name, Index) -> case Leaders of
    #{Name := {Term, _, Goal}} when Current, Index < Goal ->
        case catch ra:member_overview({Name, node()}, Left()) of
            {ok, #{last_applied := Applied, log := #{last_written_index_term := {Written, In}}}, _}
                when Written >= Goal, Applied >= Goal orelse In =:= Term -> Goal;
            {ok, #{log := #{last_index := Received}}, _} when Received >= Goal ->
                case Left() > 20 of true -> timer:sleep(10), Again(Name, Index); false -> Index end;
            _ -> Index end;
    _ -> Index end end,
Replica = fun(Row, {Term, Index, Logged}) ->
    {Name, State} = {element(1, Row), element(2, Row)},
    Voter = (Current orelse Index >= 0)
        andalso (tuple_size(Row) < 3 orelse lists:member(element(3, Row), [voter, unknown])),
    Live = case maps:get(Name, Pongs, unknown) of
        true when State =:= leader, Logged > Index -> Commits(Name, Index);
        Answered -> Answered end,
    At = case {State, Live} of {follower, true} -> Reached(Name, Index); _ -> Index end,
    {Name, State, Voter, Term, At, Live} end,
Positions = [{Row, Position(element(1, Row))} || Row <- States],
Bytes = fun(Name) -> case catch ets:lookup(queue_metrics, Name) of
    [{_, Infos, _}] -> proplists:get_value(message_bytes, Infos, 0);
    _ -> 0 end end,
Counts = case catch ets:tab2list(queue_coarse_metrics) of Known when is_list(Known) -> Known; _ -> [] end,
Number = fun(Get) -> case catch Get() of N when is_number(N) -> N; _ -> null end end,
{[Replica(Row, At) || {Row, At} <- Positions],
 Streams,
 [{Name, {Ready, Unacked, Bytes(Name)}} || {Name, Ready, Unacked, All, _} <- Counts, All > 0],
 [[disk, Number(fun rabbit_disk_monitor:get_disk_free/0), Number(fun rabbit_disk_monitor:get_disk_free_limit/0)],
  [memory, Number(fun vm_memory_monitor:get_process_memory/0), Number(fun vm_memory_monitor:get_memory_limit/0)]]}.
"""

_EXPRESSION = """
ReadParts = %(parts)s,
_ = [code:ensure_loaded(M) || M <- [rabbit_nodes, rabbit_amqqueue, rabbit_policy]],
Either = fun(New, Old) -> case erlang:function_exported(rabbit_nodes, New, 0) of
    true -> rabbit_nodes:New(); false -> rabbit_nodes:Old() end end,
{ok, Tokens, _} = erl_scan:string(%(on_node)s),
{ok, Parsed} = erl_parse:parse_exprs(Tokens),
Ask = fun(Nodes, Probe, Leading) ->
    Bindings = [{'Leaders', Leading}, {'Probe', Probe}],
    Answers = lists:zip(Nodes, erpc:multicall(Nodes, erl_eval, exprs, [Parsed, Bindings], 10000)),
    [{Node, Replicas, Streams, Held, Room} || {Node, {ok, {value, {Replicas, Streams, Held, Room}, _}}} <- Answers] end,
First = Ask(Either(list_running, all_running), false, #{}),
Leaders = lists:foldl(fun({Name, Term, Node, Index}, Known) ->
    case Known of
        #{Name := {Other, _, _}} when Other >= Term -> Known;
        _ -> Known#{Name => {Term, Node, Index}} end end, #{},
    [{Name, Term, Node, Index} || {Node, Rows, _, _, _} <- First, {Name, leader, _, Term, Index, _} <- Rows]),
Second = Ask([Node || {Node, _, _, _, _} <- First], true, Leaders),
Held = maps:from_list([{{Node, Name}, Row} || {Node, _, _, Rows, _} <- Second, {Name, Row} <- Rows]),
Replicas = maps:from_list([{{Name, Node}, {Voter, Index}} || {Node, Rows, _, _, _} <- Second,
    {Name, _, Voter, _, Index, _} <- Rows]),
Writing = lists:sort([{Name, Epoch, Node, Index, End} || {Node, _, Rows, _, _} <- First,
    {osiris_writer, Name, Epoch, Index, End} <- Rows]),
Writers = maps:from_list([{Name, {Epoch, Node, Index}} || {Name, Epoch, Node, Index, _} <- Writing]),
Copies = maps:from_list([{{Name, Node}, {Epoch > 0, Index}} || {Node, _, Rows, _, _} <- Second,
    {_, Name, Epoch, Index, _} <- Rows, Epoch =:= 0 orelse Epoch >= element(1, maps:get(Name, Writers, {0}))]),
Goals = maps:from_list([{Name, Index} || {Name, {_, _, Index}} <- maps:to_list(Leaders)]
    ++ [{Name, End} || {Name, _, _, _, End} <- Writing]),
Lagging = lists:foldl(fun({Name, Node, At, Live}, Known) ->
    case Live =:= false orelse (Live =:= true andalso At < maps:get(Name, Goals, At)) of
        true -> Known#{Name => [[Node, At, Live] | maps:get(Name, Known, [])]};
        false -> Known end end, #{},
    [{Name, Node, At, Live} || {Node, Rows, _, _, _} <- Second, {Name, _, _, _, At, Live} <- Rows]
    ++ [{Name, Node, End, true} || {Node, _, Rows, _, _} <- Second, {_, Name, Epoch, _, End} <- Rows, Epoch > 0]),
StreamId = fun(Q) -> case amqqueue:get_type_state(Q) of #{name := Id} -> iolist_to_binary(Id); _ -> none end end,
Behind = fun(Q) -> maps:get(case amqqueue:get_pid(Q) of {Ra, _} -> Ra; _ -> StreamId(Q) end, Lagging, []) end,
Queues = lists:append([rabbit_amqqueue:list(VHost) ++ rabbit_amqqueue:list_down(VHost)
    || VHost <- rabbit_vhost:list_names()]),
Members = Either(list_members, all),
Running = Either(list_running, all_running),
Nodes = fun(Q) -> case maps:get(nodes, amqqueue:get_type_state(Q), []) of
    Map when is_map(Map) -> maps:keys(Map); List -> List end end,
Argument = fun(Q, Key) -> case rabbit_misc:table_lookup(amqqueue:get_arguments(Q), Key) of
    {_, Value} when is_integer(Value) -> Value; _ -> null end end,
Policy = fun(Q, Key) -> case rabbit_policy:get(Key, Q) of
    Value when is_integer(Value) -> Value; _ -> null end end,
First_of = fun(Given, Else) -> case Given of null -> Else; _ -> Given end end,
Text = fun(Q, Key) -> case rabbit_misc:table_lookup(amqqueue:get_arguments(Q), <<"x-", Key/binary>>) of
    {longstr, Value} -> Value;
    _ -> case rabbit_policy:get(Key, Q) of Value when is_binary(Value) -> Value; _ -> null end end end,
Delays = fun(Q) -> Text(Q, <<"dead-letter-exchange">>) =/= null
    andalso First_of(Argument(Q, <<"x-message-ttl">>), Policy(Q, <<"message-ttl">>)) =/= null end,
Bound = fun(Exchange) -> case catch rabbit_binding:list_for_source(Exchange) of B when is_list(B) -> B; _ -> [] end end,
FedBy = fun(Senders) ->
    DeadLetter = lists:usort([{element(2, amqqueue:get_name(Q)), Text(Q, <<"dead-letter-exchange">>),
        Text(Q, <<"dead-letter-routing-key">>)} || Q <- Senders]),
    Exchanges = lists:usort([{VHost, Exchange} || {VHost, Exchange, _} <- DeadLetter]),
    [element(4, Binding) || {VHost, Exchange} <- Exchanges, Exchange =/= null, Exchange =/= <<>>,
        Binding <- Bound(rabbit_misc:r(VHost, exchange, Exchange))]
    ++ [rabbit_misc:r(VHost, queue, Key) || {VHost, <<>>, Key} <- DeadLetter, Key =/= null] end,
{Delaying, Working} = lists:partition(Delays, Queues),
{Expired, Rejected} = {FedBy(Delaying), FedBy(Working)},
IsGrave = fun(Q, Name) -> lists:member(Name, Rejected) andalso not Delays(Q)
    orelse lists:member(Name, Expired) andalso Text(Q, <<"dead-letter-exchange">>) =:= null end,
Limit = fun(Q) -> case Text(Q, <<"overflow">>) of
    <<"reject-publish", _/binary>> -> lists:min([Argument(Q, <<"x-max-length">>), Policy(Q, <<"max-length">>)]);
    _ -> null end end,
Messages = fun(Q, Node) ->
    Name = amqqueue:get_name(Q),
    {Ready, _, Bytes} = maps:get({Node, Name}, Held, {0, 0, 0}),
    [Ready, Bytes, Limit(Q), IsGrave(Q, Name)] end,
IsMirrored = fun(Q) -> case catch amqqueue:get_sync_slave_pids(Q) of
    Mirrors when is_list(Mirrors) -> lists:any(fun(Mirror) -> lists:member(node(Mirror), Running) end, Mirrors);
    _ -> false end end,
ByName = fun(Q, Node) -> #{unacknowledged => element(2, maps:get({Node, amqqueue:get_name(Q)}, Held, {0, 0, 0})),
    auto_delete => amqqueue:is_auto_delete(Q), mirrored => IsMirrored(Q)} end,
OnPurpose = maps:from_list([{VHost, [Name || Name <- Names, is_binary(Name)]}
    || Mark <- [rabbit_runtime_parameters:value_global(%(on_purpose)s)], is_list(Mark),
    {VHost, Names} <- Mark, is_binary(VHost), is_list(Names)]),
Reconciles = application:get_env(rabbit, quorum_membership_reconciliation_enabled, false) =:= true,
Facts = fun(Leading, Known, Name, Listed) ->
    {Leader, Reached} = case Leading of #{Name := {_, Node, Index}} -> {Node, Index}; _ -> {null, none} end,
    Online = [{N, maps:get({Name, N}, Known)} || N <- Listed, maps:is_key({Name, N}, Known)],
    [Leader, Listed, [N || {N, _} <- Online],
     [N || {N, {Voter, At}} <- Online, Voter, Reached =/= none, At >= Reached]] end,
Row = fun(Q) ->
    {resource, VHost, queue, Name} = amqqueue:get_name(Q),
    Durable = amqqueue:is_durable(Q),
    case amqqueue:get_type(Q) of
        rabbit_quorum_queue ->
            Own = First_of(Argument(Q, <<"x-quorum-target-group-size">>), Policy(Q, <<"target-group-size">>)),
            Initial = Argument(Q, <<"x-quorum-initial-group-size">>),
            [[VHost, Name, quorum, Durable] ++ Facts(Leaders, Replicas, element(1, amqqueue:get_pid(Q)), Nodes(Q))
                ++ case Reconciles andalso Own =/= null of
                    true -> [max(First_of(Initial, Own), Own), true]; false -> [First_of(Initial, Own), false] end];
        rabbit_stream_queue ->
            Initial = First_of(Policy(Q, <<"initial-cluster-size">>), Argument(Q, <<"x-initial-cluster-size">>)),
            [[VHost, Name, stream, Durable] ++ Facts(Writers, Copies, StreamId(Q), Nodes(Q))
                ++ [Initial, false]];
        rabbit_classic_queue ->
            At = case amqqueue:get_pid(Q) of Pid when is_pid(Pid) -> node(Pid); _ -> null end,
            [[VHost, Name, classic, Durable, At, [], [], [], null, false]];
        _ -> [] end end,
%(leftovers)s
%(plugins)s
Migration = try
    Get = fun proplists:get_value/2,
    [_ | _] = Journal = rabbit_runtime_parameters:value_global(%(migration)s),
    Report = lists:append([R || [_ | _] = R <- [rabbit_runtime_parameters:value_global(%(migration_report)s)],
        Get(<<"user">>, R) =:= Get(<<"user">>, Journal)]),
    [<<(Get(<<"source">>, Journal))/binary>>, [<<V/binary>> || V <- Get(<<"names">>, Journal)],
     proplists:get_value(<<"total">>, Report, 0) + 0,
     [<<T/binary>> || T <- proplists:get_value(<<"troubles">>, Report, [])],
     os:system_time(second) - max(Get(<<"at">>, Journal), proplists:get_value(<<"at">>, Report, 0))]
    catch _:_ -> null end,
base64:encode(iolist_to_binary(rabbit_json:encode(#{members => Members, running => Running, provisioned => Provisioned,
    drained => [N || N <- Running, rabbit_maintenance:is_being_drained_local_read(N)],
    backup_at => case catch proplists:get_value(<<"at">>, rabbit_runtime_parameters:value_global(rmqcluster_backup)) of
        BackupAt when is_integer(BackupAt), BackupAt >= 0, BackupAt < 1.0e11 -> BackupAt; _ -> null end,
    on_purpose => OnPurpose, migration => Migration, plugins => ReadPlugins([Node || {Node, _, _, _, _} <- Second]),
    parts => ReadParts([Node || {Node, _, _, _, _} <- Second], lists:usort([{amqqueue:get_pid(Q), amqqueue:get_name(Q),
        Nodes(Q)} || Q <- Queues, amqqueue:get_type(Q) =:= rabbit_quorum_queue])),
    stranded => %(stranded)s(Members -- Running),
    room => [[Node | One] || {Node, _, _, _, Room} <- Second, One <- Room],
    queues => [Found ++ Messages(Q, lists:nth(5, Found)) ++ [Behind(Q), ByName(Q, lists:nth(5, Found))]
        || Q <- Queues, amqqueue:get_exclusive_owner(Q) =:= none, Found <- Row(Q)]}))).
"""

EXPRESSION = _EXPRESSION % {
    "on_node": quoted(_ON_NODE % function_in(Path(__file__).parent / "streams/local_replicas.erl")),
    "parts": broker_parts.READ,
    "stranded": function_in(Path(__file__).parent / "parts/stranded_queues.erl"),
    "leftovers": leftovers.EXPRESSION,
    "plugins": plugin_tables.DEFINITION,
    "on_purpose": on_purpose.PARAMETER,
    "migration": MIGRATION,
    "migration_report": MIGRATION_REPORT,
}


def parse(answer: object, node: str) -> QueueReport:
    """The report in the broker's answer. Raises CommandFailed when it has another shape."""
    try:
        if not isinstance(answer, Mapping):
            raise TypeError("no object")
        rows = answer["queues"]
        if not isinstance(rows, Sequence):
            raise TypeError("no list of queues")
        mark = answer.get("on_purpose")
        queues = {(facts.vhost, facts.name): facts for facts in (_facts(row, mark) for row in rows)}
        rooms = {
            f"{kind} {node}": (now, limit) for node, kind, now, limit in answer["room"] if None not in (now, limit)
        }
        members, running, drained = (_names(answer[name]) for name in ("members", "running", "drained"))
        stamp, things = answer["provisioned"]
        parts = dict.fromkeys(running) | answer["parts"] if "parts" in answer else {}
        return QueueReport(
            tuple(queues.values()),
            members,
            running,
            drained,
            rooms,
            provisioned=(str(stamp), leftovers.read(things)),
            backup_at=answer.get("backup_at"),
            migration=_migration(*answer["migration"]) if answer.get("migration") else None,
            plugin_data=plugin_tables.parse(answer.get("plugins", {}), members),
            down_parts=broker_parts.parse_down(parts),
            repair_tries=broker_parts.parse_tries(parts),
            stranded=tuple(
                StrandedQueues(home, count, tuple(labels), tuple(exchanges))
                for home, count, labels, exchanges in answer.get("stranded", ())
            ),
        )
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise CommandFailed(f"the broker of {node} reported its queues in an unknown form: {error}") from error


def _facts(row: Sequence[Any], mark: object) -> QueueFacts:
    """A row has the first fields of `QueueFacts` in their order, the replicas that lag, and more fields by name."""
    vhost, name, kind, durable, leader, members, online, caught_up, *more, lagging, by_name = row
    replicas = _names(members), _names(online), _names(caught_up)
    more.append(frozenset((node, index) for node, index, _ in lagging if node in members))
    more.append(frozenset(node for node, _, live in lagging if node in members and not live))
    named = {**by_name, "on_purpose": on_purpose.is_classic_on_purpose(mark, vhost, name)}
    return QueueFacts(vhost, name, QueueKind(kind), durable, leader, *replicas, *more, **named)


def _migration(source: str, vhosts: list[str], forwarded: int, troubles: list[str], silent: int) -> MigrationFacts:
    return MigrationFacts(source, tuple(vhosts), forwarded, tuple(troubles), silent)


def _names(value: object) -> frozenset[str]:
    if not isinstance(value, list):
        raise TypeError(f"{value!r} is not a list of nodes")
    return frozenset(map(str, value))
