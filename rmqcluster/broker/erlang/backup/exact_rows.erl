%% Reads what RabbitMQ's export loses: the AMQP types of arguments, and the rings of consistent-hash exchanges.
%% Returns [ClusterId, Queues, Exchanges, Bindings] as JSON in base64. ExactField and RingField are the names of the
%% fields that hold the types and the ring.
%% A queue or exchange is listed only if it needs one of those fields. Every binding that has arguments is listed,
%% because two bindings may differ in their types alone.
fun(ExactField, RingField) ->
    true = is_pid(whereis(rabbit)),
    Json = fun(Term) -> iolist_to_binary(rabbit_json:encode(Term)) end,

    %% Returns a field with the encoded table, unless a round trip through JSON gives the same table.
    Exact = fun(Table) ->
        Imported = (catch rabbit_misc:to_amqp_table(rabbit_json:decode(Json(rabbit_misc:amqp_table(Table))))),
        case is_list(Imported) andalso lists:sort(Imported) =:= lists:sort(Table) of
            true -> #{};
            false -> #{ExactField => base64:encode(rabbit_binary_generator:generate_table(Table))} end end,

    %% Returns a field with [Kind, Name, Weight] for each destination in ring order, if the exchange has a ring.
    Ring = fun(_, _, Type) when Type =:= direct; Type =:= fanout; Type =:= topic; Type =:= headers -> #{};
        (VHost, Name, _) -> case catch rabbit_exchange_type_consistent_hash:ring_state(VHost, Name) of
            {ok, {chx_hash_ring, _, Buckets, _}} -> #{RingField => lists:foldr(fun
                ({_, {resource, _, Kind, To}}, [[Kind, To, Weight] | Later]) -> [[Kind, To, Weight + 1] | Later];
                ({_, {resource, _, Kind, To}}, Later) -> [[Kind, To, 1] | Later] end,
                [], lists:sort(maps:to_list(Buckets)))};
            _ -> #{} end end,

    %% Returns a list with the row of this queue or exchange, or an empty list if it has no extra fields.
    Named = fun({resource, VHost, _, Name}, Fields) -> [Fields#{vhost => VHost, name => Name} || Fields =/= #{}] end,
    Queues = [Row || Q <- rabbit_amqqueue:list(), Row <- Named(amqqueue:get_name(Q), Exact(amqqueue:get_arguments(Q)))],
    Exchanges = [Row || X <- rabbit_exchange:list(), {resource, VHost, _, Name} = Resource <- [element(2, X)],
        Row <- Named(Resource, maps:merge(Exact(element(7, X)), Ring(VHost, Name, element(3, X))))],

    Bindings = [(Exact(Table))#{vhost => VHost, source => Source, destination => To, destination_type => Kind,
            routing_key => Key, arguments => rabbit_misc:amqp_table(Table)}
        || {binding, {resource, VHost, _, Source}, Key, {resource, _, Kind, To}, [_ | _] = Table}
            <- rabbit_binding:list_explicit()],

    %% Encodes the rows one by one, and skips those that JSON cannot hold.
    Encoded = fun(Rows) -> lists:join(",", [Text || Row <- Rows, Text <- [catch Json(Row)], is_binary(Text)]) end,
    base64:encode(iolist_to_binary(["[", Json((fun(ParameterKey) -> case catch rabbit_runtime_parameters:value_global(atom_to_binary(ParameterKey)) of ParameterValue when is_tuple(ParameterValue); ParameterValue =:= not_found -> rabbit_runtime_parameters:value_global(ParameterKey); ParameterValue -> ParameterValue end end)(internal_cluster_id)),
        [[",[", Encoded(Rows), "]"] || Rows <- [Queues, Exchanges, Bindings]], "]"]))
end.
