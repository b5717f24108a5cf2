"""What the plan of a conversion needs to know: the expression that asks a broker, and its answer. Pure.

Queues and channels are asked themselves. The management API lags, may have no statistics, hides vhosts without
permissions, and from RabbitMQ 4 on does not show global QoS. The broker also matches the patterns of its policies.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Any

from rmqcluster.broker.definitions.conversion import CLASSIC, Row
from rmqcluster.broker.definitions.translation import OLDEST
from rmqcluster.broker.erlang import as_json
from rmqcluster.core.queues import on_purpose
from rmqcluster.core.versions import is_older, series
from rmqcluster.errors import CommandFailed

DEADLINE_SECONDS = 120.0

_EXPRESSION = """
[Only, MarkName] = %s,
Try = fun(Ask) -> try Ask() catch _:_ -> null end end,
Call = fun(Node, M, F, A) -> erpc:call(Node, M, F, A, 5000) end,
Get = fun proplists:get_value/2,
Name = fun(Q) -> element(4, amqqueue:get_name(Q)) end,
Running = rabbit_nodes:list_running(),
Channels = Try(fun() -> sets:from_list(lists:append([Call(N, rabbit_channel, list_local, []) || N <- Running])) end),
IsGlobal = fun(Pid) -> sets:is_element(Pid, Channels) andalso
    try Call(node(Pid), rabbit_channel, info, [Pid, [global_prefetch_count]]) of [{_, Count}] -> Count > 0
    catch exit:{exception, {Gone, _}} when Gone =:= noproc; Gone =:= normal -> false end end,
Live = fun(rabbit_classic_queue, Pid) ->
        {ok, Info} = gen_server2:call(Pid, {info, [messages, message_bytes, exclusive_consumer_tag]}, 5000),
        Consumers = lists:usort([element(1, C) || C <- gen_server2:call(Pid, consumers, 5000)]),
        #{messages => Get(messages, Info), bytes => Get(message_bytes, Info),
          exclusive_consumer => is_binary(Get(exclusive_consumer_tag, Info)),
          global_qos => lists:any(IsGlobal, Consumers)};
    (rabbit_quorum_queue, Leader) ->
        {ok, #{machine := #{num_messages := Count, enqueue_message_bytes := Ready, checkout_message_bytes := Out}}, _}
            = ra:member_overview(Leader, 5000),
        #{messages => Count, bytes => Ready + Out} end,
Queue = fun(Q) ->
    Type = amqqueue:get_type(Q),
    Row = #{name => Name(Q), durable => amqqueue:is_durable(Q), auto_delete => amqqueue:is_auto_delete(Q),
        exclusive => amqqueue:get_exclusive_owner(Q) =/= none,
        type => maps:get(Type, #{rabbit_classic_queue => classic, rabbit_quorum_queue => quorum,
            rabbit_stream_queue => stream}, Type),
        policy => rabbit_policy:name(Q), operator_policy => rabbit_policy:name_op(Q)},
    case Try(fun() -> Arguments = rabbit_misc:amqp_table(amqqueue:get_arguments(Q)), rabbit_json:encode(Arguments),
            (Live(Type, amqqueue:get_pid(Q)))#{arguments => Arguments} end) of
        null -> Row; Known -> maps:merge(Row, Known) end end,
Policy = fun(P, Names) -> {ok, Pattern} = re:compile(Get(pattern, P)),
    (maps:with([name, pattern, 'apply-to', priority], maps:from_list(P)))#{
        definition => rabbit_data_coercion:to_map(Get(definition, P)),
        names => [N || N <- Names, re:run(N, Pattern, [{capture, none}]) =:= match]} end,
VHost = fun(V) ->
    Queues = maps:from_list([{Name(Q), Q} || Q <- rabbit_amqqueue:list_down(V) ++ rabbit_amqqueue:list(V)]),
    #{name => V, queues => [Queue(Q) || {_, Q} <- lists:sort(maps:to_list(Queues))],
      default => maps:get(default_queue_type, vhost:get_metadata(rabbit_vhost:lookup(V)), undefined),
      policies => [Policy(P, maps:keys(Queues)) || P <- rabbit_policy:list(V)],
      operator_policies => [Policy(P, maps:keys(Queues)) || P <- rabbit_policy:list_op(V)],
      links => [[Get(component, P), Get(name, P)] || P <- rabbit_runtime_parameters:list(V),
          lists:member(Get(component, P), [<<"shovel">>, <<"federation-upstream">>])]} end,
Member = fun(N) -> Ask = fun(M, F) -> Try(fun() -> true = lists:member(N, Running), Call(N, M, F, []) end) end,
    #{name => N, version => Try(fun() -> list_to_binary(Ask(rabbit_misc, version)) end),
      disk => Try(fun() -> Ask(rabbit_disk_monitor, get_disk_free) - Ask(rabbit_disk_monitor, get_disk_free_limit) end),
      drained => rabbit_maintenance:is_being_drained_local_read(N)} end,
base64:encode(iolist_to_binary(rabbit_json:encode(#{
    members => [Member(N) || N <- lists:sort(rabbit_nodes:list_members())],
    vhosts => [VHost(V) || V <- lists:sort(rabbit_vhost:list_names()), Only =:= null orelse lists:member(V, Only)],
    alarms => [[Resource, N] || {{resource_limit, Resource, N}, _} <- rabbit_alarm:get_alarms()],
    default => application:get_env(rabbit, default_queue_type, classic),
    mark => rabbit_runtime_parameters:value_global(binary_to_atom(MarkName))}))).
"""
_TYPES = {"rabbit_classic_queue": "classic", "rabbit_quorum_queue": "quorum", "rabbit_stream_queue": "stream"}


@dataclass(frozen=True, slots=True)
class VhostFacts:
    """Rows are those of a definitions file, and may have more.

    A queue has its "type", and "exclusive". If it answered, it has "arguments", "messages" and "bytes", and as a
    classic queue "exclusive_consumer" and "global_qos". A policy may have the "names" of the queues that it matches.
    """

    name: str
    queues: Sequence[Row] = ()
    policies: Sequence[Row] = ()
    operator_policies: Sequence[Row] = ()
    default: str | None = None  # the queue type that is stored in it
    links: Sequence[str] = ()  # "shovel NAME"


@dataclass(frozen=True, slots=True)
class MemberFacts:
    name: str
    version: str | None  # None: it does not answer
    disk_bytes: int | None = None  # free above the limit of its disk alarm
    is_drained: bool = False


@dataclass(frozen=True, slots=True)
class ConversionFacts:
    members: Sequence[MemberFacts]
    vhosts: Sequence[VhostFacts]
    alarms: Sequence[str] = ()  # "disk rabbit@a"
    default: str = CLASSIC  # the queue type of vhosts that store none
    mark: object = None  # of the queues that are classic on purpose
    older_members: Sequence[str] = ()  # whose rmqcluster does not know conversions

    @property
    def version(self) -> str:
        """Of the oldest series of RabbitMQ among the members."""
        versions = (member.version for member in self.members if member.version)
        return min(versions, key=lambda release: series(release) or (0, 0), default=OLDEST)

    @property
    def is_too_old(self) -> bool:
        return is_older(self.version, OLDEST)


def expression(vhosts: Collection[str] | None) -> str:
    """It changes nothing. Without `vhosts`, of all."""
    return _EXPRESSION % as_json([None if vhosts is None else sorted(vhosts), on_purpose.PARAMETER])


def parse(answer: Any) -> ConversionFacts:
    """Raises CommandFailed if the answer has another shape."""
    try:
        return ConversionFacts(
            [MemberFacts(row["name"], row["version"], row["disk"], row["drained"]) for row in answer["members"]],
            [_vhost(row) for row in answer["vhosts"]],
            [" ".join(alarm) for alarm in answer["alarms"]],
            _queue_type(answer["default"]) or CLASSIC,
            answer["mark"],
        )
    except (KeyError, TypeError, ValueError) as error:
        raise CommandFailed(f"the broker reported its queues and policies in an unknown form: {error}") from error


def _vhost(row: Row) -> VhostFacts:
    rows = row["queues"], row["policies"], row["operator_policies"]
    return VhostFacts(row["name"], *rows, _queue_type(row["default"]), [*map(" ".join, row["links"])])


def _queue_type(value: str | None) -> str | None:
    return None if value in (None, "", "undefined") else _TYPES.get(str(value), value)
