%% Imports definitions that are given as JSON in base64. Returns "" on success, and otherwise RabbitMQ's reason.
%% Typed, which comes from typed.erl, restores the AMQP types of arguments.
%% This works like the broker's `load_definitions` and its HTTP API, with one difference: a vhost whose row has no
%% default queue type keeps its present one. RabbitMQ would reset it, which would undo a conversion.
fun(Typed, Encoded) ->
    KeepType = fun(#{<<"name">> := Name} = Row) ->
        Metadata = maps:get(<<"metadata">>, Row, #{}),
        case catch {maps:get(<<"default_queue_type">>, Metadata, null),
            vhost:get_metadata(rabbit_vhost:lookup(Name))} of
            {RowType, #{default_queue_type := Type}} when is_binary(Type), RowType =:= null
                orelse RowType =:= <<"undefined">> ->
                Row#{<<"metadata">> => Metadata#{<<"default_queue_type">> => Type}};
            _ -> Row end end,
    Result = (catch begin {ok, Content} = rabbit_json:try_decode(base64:decode(Encoded)),
        rabbit_definitions:import_parsed(Typed(case Content of
            #{<<"vhosts">> := Rows} -> Content#{<<"vhosts">> := lists:map(KeepType, Rows)}; _ -> Content end)) end),
    case Result of ok -> <<>>; _ -> unicode:characters_to_binary(io_lib:format("~0tp", [Result])) end
end.
