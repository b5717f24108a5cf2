"""What the management API cannot tell or do, and a broker's Erlang can: the expressions, and their answers. Pure."""

from collections.abc import Mapping
from typing import Any

from rmqcluster.broker.argument_types import EXACT, TYPED
from rmqcluster.broker.definitions.reading import identity

SECONDS = 120.0
RING = "hash_ring"  # a field of a consistent-hash exchange's row: [kind, name, weight] of each destination, in order

# The rows that JSON does not describe fully. Bindings may differ in their types alone, so all with arguments come.
READ = f"""
true = is_pid(whereis(rabbit)),
Json = fun(Term) -> iolist_to_binary(rabbit_json:encode(Term)) end,
Exact = fun(Table) ->
    Imported = (catch rabbit_misc:to_amqp_table(rabbit_json:decode(Json(rabbit_misc:amqp_table(Table))))),
    case is_list(Imported) andalso lists:sort(Imported) =:= lists:sort(Table) of
        true -> #{{}};
        false -> #{{{EXACT} => base64:encode(rabbit_binary_generator:generate_table(Table))}} end end,
Ring = fun(_, _, Type) when Type =:= direct; Type =:= fanout; Type =:= topic; Type =:= headers -> #{{}};
    (VHost, Name, _) -> case catch rabbit_exchange_type_consistent_hash:ring_state(VHost, Name) of
        {{ok, {{chx_hash_ring, _, Buckets, _}}}} -> #{{{RING} => lists:foldr(fun
            ({{_, {{resource, _, Kind, To}}}}, [[Kind, To, Weight] | Later]) -> [[Kind, To, Weight + 1] | Later];
            ({{_, {{resource, _, Kind, To}}}}, Later) -> [[Kind, To, 1] | Later] end,
            [], lists:sort(maps:to_list(Buckets)))}};
        _ -> #{{}} end end,
Named = fun({{resource, VHost, _, Name}}, Fields) -> [Fields#{{vhost => VHost, name => Name}} || Fields =/= #{{}}] end,
Queues = [Row || Q <- rabbit_amqqueue:list(), Row <- Named(amqqueue:get_name(Q), Exact(amqqueue:get_arguments(Q)))],
Exchanges = [Row || X <- rabbit_exchange:list(), {{resource, VHost, _, Name}} = Resource <- [element(2, X)],
    Row <- Named(Resource, maps:merge(Exact(element(7, X)), Ring(VHost, Name, element(3, X))))],
Bindings = [(Exact(Table))#{{vhost => VHost, source => Source, destination => To, destination_type => Kind,
        routing_key => Key, arguments => rabbit_misc:amqp_table(Table)}}
    || {{binding, {{resource, VHost, _, Source}}, Key, {{resource, _, Kind, To}}, [_ | _] = Table}}
        <- rabbit_binding:list_explicit()],
Encoded = fun(Rows) -> lists:join(",", [Text || Row <- Rows, Text <- [catch Json(Row)], is_binary(Text)]) end,
base64:encode(iolist_to_binary(["[", Json(rabbit_runtime_parameters:value_global(internal_cluster_id)),
    [[",[", Encoded(Rows), "]"] || Rows <- [Queues, Exchanges, Bindings]], "]"]))."""

# Takes definitions, and answers with "" or with why they are refused.
IMPORT = f"""{TYPED}
Said = (catch rabbit_definitions:import_parsed(Typed(%s))),
base64:encode(iolist_to_binary(rabbit_json:encode(
    case Said of ok -> <<>>; _ -> unicode:characters_to_binary(io_lib:format("~0tP", [Said, 20])) end)))."""

# Takes [vhost, name] pairs, and adds the ready messages, their bytes and the consumers; statistics would be late.
# A queue that does not answer is left out. So is a quorum queue without a leader, which reports itself empty.
BACKLOGS = """
Backlog = fun(VHost, Name) ->
    {ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
    _ = [{ok, _, _} = ra:members(amqqueue:get_pid(Q), 2000) || amqqueue:get_type(Q) =:= rabbit_quorum_queue],
    {ok, Messages, Consumers} = rabbit_amqqueue:stat(Q),
    Bytes = case catch rabbit_amqqueue:info(Q, [message_bytes_ready]) of [{_, N}] when is_integer(N) -> N; _ -> 0 end,
    [VHost, Name, Messages, Bytes, Consumers] end,
base64:encode(iolist_to_binary(rabbit_json:encode(
    [Row || [VHost, Name] <- %s, Row <- [catch Backlog(VHost, Name)], is_list(Row)])))."""


def completed(export: Mapping[str, Any], answer: Any) -> dict[str, Any]:
    """The export with the answer to `READ`. Raises ValueError if that is another cluster's."""
    cluster_id, queues, exchanges, bindings = answer
    if {"name": "internal_cluster_id", "value": cluster_id} not in export["global_parameters"]:
        raise ValueError("the node name and the management port belong to different clusters")
    whole = dict(export)
    for section, rows in (("queues", queues), ("exchanges", exchanges)):
        fields = {identity(section, row): row for row in rows}
        whole[section] = [row | fields.get(identity(section, row), {}) for row in export.get(section, ())]
    exported = {identity("bindings", row) for row in export.get("bindings", ())}
    exact = [row for row in bindings if identity("bindings", row) in exported]
    replaced = {identity("bindings", row) for row in exact}
    whole["bindings"] = [row for row in export.get("bindings", ()) if identity("bindings", row) not in replaced] + exact
    return whole
