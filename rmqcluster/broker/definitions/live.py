"""What a broker has now, and the removal of rows that an import cannot remove: the expressions, and their answers."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from rmqcluster.broker.argument_types import SHOWN
from rmqcluster.broker.definitions.reading import Definitions
from rmqcluster.broker.definitions.rows import SECTIONS, key
from rmqcluster.cluster.core.queues.helpers import JOURNAL
from rmqcluster.errors import CommandFailed

SECONDS = 30.0

# RabbitMQ's own export leaves out some exchanges, global parameters and queues that are down, and before 4.0 it fails
# on a parameter that is a list. Clients choose names and arguments that JSON cannot hold; no file can, so such rows are
# passed over. `list_down` scans all queues for each vhost, so it is only for releases without `list_durable`.
_EXPRESSION = """
true = is_pid(whereis(rabbit)),
Types = #{rabbit_classic_queue => classic, rabbit_quorum_queue => quorum, rabbit_stream_queue => stream},
Up = rabbit_amqqueue:list(),
IsUp = maps:from_list([{amqqueue:get_name(Q), true} || Q <- Up]),
Down = case erlang:function_exported(rabbit_amqqueue, list_durable, 0) of
    true -> [Q || Q <- rabbit_amqqueue:list_durable(), not is_map_key(amqqueue:get_name(Q), IsUp)];
    false -> lists:flatmap(fun rabbit_amqqueue:list_down/1, rabbit_vhost:list_names()) end,
Queues = fun(Listed, IsDown) -> [#{vhost => amqqueue:get_vhost(Q), name => element(4, amqqueue:get_name(Q)),
        down => IsDown,
        type => maps:get(amqqueue:get_type(Q), Types, other), durable => amqqueue:is_durable(Q),
        auto_delete => amqqueue:is_auto_delete(Q), arguments => rabbit_misc:amqp_table(amqqueue:get_arguments(Q))}
    || Q <- Listed, amqqueue:get_exclusive_owner(Q) =:= none] end,
Export = [{queues, Queues(Up, false) ++ Queues(Down, true)},
    {exchanges, [#{vhost => VHost, name => Name, type => element(3, X), durable => element(4, X),
        auto_delete => element(5, X), internal => element(6, X), arguments => rabbit_misc:amqp_table(element(7, X))}
        || X <- rabbit_exchange:list(), {resource, VHost, exchange, Name} <- [element(2, X)]]},
    {parameters, [maps:from_list(Row) || Row <- rabbit_runtime_parameters:list(), is_list(Row)]},
    {global_parameters, [maps:from_list(Row) || Row <- rabbit_runtime_parameters:list_global()]},
    {users, rabbit_definitions:list_users()}, {vhosts, rabbit_definitions:list_vhosts()},
    {permissions, rabbit_definitions:list_permissions()}, {policies, rabbit_definitions:list_policies()},
    {topic_permissions, rabbit_definitions:list_topic_permissions()}, {bindings, Bindings()}],
Encoded = fun(Rows) -> lists:join(",",
    [Text || Row <- Rows, Text <- [catch iolist_to_binary(rabbit_json:encode(Row))], is_binary(Text)]) end,
{ok, Version} = application:get_key(rabbit, vsn),
base64:encode(iolist_to_binary(["{", [[rabbit_json:encode(Name), ":[", Encoded(Rows), "],"] || {Name, Rows} <- Export],
    rabbit_json:encode(version), ":", rabbit_json:encode(list_to_binary(Version)), "}"]))."""
EXPRESSION = SHOWN + _EXPRESSION

# Takes [section, row] pairs. An exchange stays if something was bound to it in the meantime.
_REMOVE = """
By = <<"rmqcluster">>,
Plain = fun(Table) -> case rabbit_json:decode(iolist_to_binary(rabbit_json:encode(Table))) of
    [] -> #{}; Map -> Map end end,
Remove = fun
    (<<"bindings">>, #{<<"vhost">> := VHost, <<"source">> := Source, <<"destination">> := To,
            <<"destination_type">> := Kind, <<"routing_key">> := Key, <<"arguments">> := Arguments}) ->
        [rabbit_binding:remove(B, By) || B <- rabbit_binding:list_for_source(rabbit_misc:r(VHost, exchange, Source)),
            element(3, B) =:= Key, element(4, B) =:= rabbit_misc:r(VHost, binary_to_atom(Kind, utf8), To),
            Plain(Shown(element(5, B))) =:= Plain(Arguments)];
    (<<"exchanges">>, #{<<"vhost">> := VHost, <<"name">> := Name}) ->
        [] = rabbit_binding:list_for_destination(rabbit_misc:r(VHost, exchange, Name)),
        rabbit_exchange:delete(rabbit_misc:r(VHost, exchange, Name), true, By);
    (<<"policies">>, #{<<"vhost">> := VHost, <<"name">> := Name}) -> rabbit_policy:delete(VHost, Name, By);
    (<<"parameters">>, #{<<"vhost">> := VHost, <<"component">> := Component, <<"name">> := Name}) ->
        rabbit_runtime_parameters:clear(VHost, Component, Name, By);
    (<<"global_parameters">>, #{<<"name">> := Name}) -> rabbit_runtime_parameters:clear_global(Name, By);
    (<<"topic_permissions">>, #{<<"vhost">> := VHost, <<"user">> := User, <<"exchange">> := Name}) ->
        rabbit_auth_backend_internal:clear_topic_permissions(User, VHost, Name, By) end,
_ = [catch Remove(Section, Row) || [Section, Row] <- %s],
base64:encode(<<"null">>)."""
REMOVE = SHOWN + _REMOVE

# A request holds the file's secrets, so it travels in the brokers' memory: no export, listing or disk has it.
HAND_OVER = """
_ = erpc:multicall([node() | nodes()], persistent_term, put, [rmqcluster_request, <<"%s">>], 5000),
base64:encode(<<"null">>)."""
TAKE_OVER = """
Request = persistent_term:get(rmqcluster_request, base64:encode(<<"null">>)),
_ = erpc:multicall([node() | nodes()], persistent_term, erase, [rmqcluster_request], 5000),
Request."""


@dataclass(frozen=True, slots=True)
class Live:
    definitions: Definitions = field(repr=False)
    version: str

    def parameter(self, name: str) -> Mapping[str, Any]:
        """A global one; empty if there is none, or an administrator has set it to something else than an object."""
        value = next((row.get("value") for row in self.definitions["global_parameters"] if row["name"] == name), None)
        return value if isinstance(value, dict) else {}

    @property
    def converting(self) -> frozenset[str]:
        """The keys of the queues whose conversion has begun: only its end may declare and bind them."""
        queues = self.parameter(JOURNAL).get("queues")
        return (
            frozenset(key("queues", row) for row in queues if isinstance(row, dict))
            if isinstance(queues, list)
            else frozenset()
        )


def parse(answer: Any) -> Live:
    """Raises CommandFailed for another shape."""
    try:
        return Live({section: [dict(row) for row in answer[section]] for section in SECTIONS}, answer["version"])
    except (KeyError, TypeError, ValueError) as error:
        raise CommandFailed(f"the broker reported its definitions in an unknown form: {error}") from error
