%% Reads what RabbitMQ's export loses: the AMQP types of arguments, and the rings of consistent-hash exchanges.
%% ExactField and RingField are the names of the fields that hold the types and the ring.
-module(rmqcluster_exact_rows).
-export([encoded/2]).

%% Returns [ClusterId, Queues, Exchanges, Bindings] as JSON in base64.
%% A queue or exchange is listed only if it needs one of those fields. Every binding that has arguments is listed,
%% because two bindings may differ in their types alone.
encoded(ExactField, RingField) ->
    true = is_pid(whereis(rabbit)),
    Queues = [Row || Queue <- rmqcluster_queue_records:up(),
        {resource, VHost, queue, Name} <- [amqqueue:get_name(Queue)],
        Row <- named(VHost, Name, types(ExactField, amqqueue:get_arguments(Queue)))],
    Exchanges = [Row || Exchange <- rabbit_exchange:list(),
        #{vhost := VHost, name := Name, type := Type, arguments := Table} <- [rmqcluster_rows:exchange(Exchange)],
        Row <- named(VHost, Name, maps:merge(types(ExactField, Table), ring(RingField, VHost, Name, Type)))],
    %% A binding is matched with its row in RabbitMQ's export, so it has its arguments as that shows them.
    Bindings = [maps:merge(types(ExactField, Table), Row#{arguments := rabbit_misc:amqp_table(Table)})
        || {binding, _, _, _, [_ | _] = Table} = Binding <- rabbit_binding:list_explicit(),
           Row <- [rmqcluster_rows:binding(Binding)]],
    ClusterId = rmqcluster_rows:json(rmqcluster_parameters:value(<<"internal_cluster_id">>)),
    Sections = lists:map(fun rmqcluster_rows:json_array/1, [Queues, Exchanges, Bindings]),
    base64:encode(iolist_to_binary(["[", lists:join(",", [ClusterId | Sections]), "]"])).

%% Returns a list with the row of a queue or exchange, or an empty list if it has no extra fields.
named(VHost, Name, Fields) -> [Fields#{vhost => VHost, name => Name} || Fields =/= #{}].

%% Returns a field with the encoded table, unless a round trip through JSON gives the same table.
types(Field, Table) ->
    Imported = (catch rabbit_misc:to_amqp_table(
        rabbit_json:decode(rmqcluster_rows:json(rabbit_misc:amqp_table(Table))))),
    case is_list(Imported) andalso lists:sort(Imported) =:= lists:sort(Table) of
        true -> #{};
        false -> #{Field => base64:encode(rabbit_binary_generator:generate_table(Table))}
    end.

%% Returns a field with [Kind, Name, Weight] for each destination in ring order, if the exchange has a ring.
ring(_, _, _, Type) when Type =:= direct; Type =:= fanout; Type =:= topic; Type =:= headers -> #{};
ring(Field, VHost, Name, _) ->
    case catch rabbit_exchange_type_consistent_hash:ring_state(VHost, Name) of
        {ok, {chx_hash_ring, _, Buckets, _}} ->
            #{Field => lists:foldr(fun add_bucket/2, [], lists:sort(maps:to_list(Buckets)))};
        _ -> #{}
    end.

add_bucket({_, {resource, _, Kind, To}}, [[Kind, To, Weight] | Later]) -> [[Kind, To, Weight + 1] | Later];
add_bucket({_, {resource, _, Kind, To}}, Later) -> [[Kind, To, 1] | Later].
