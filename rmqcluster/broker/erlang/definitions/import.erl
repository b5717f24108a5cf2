%% Imports JSON in base64, and returns "" or why it is refused. Typed comes from typed.erl.
%% As the broker's own `load_definitions` and its HTTP API read it, but a vhost's row without a default queue type keeps
%% the one that it has: RabbitMQ would reset it, and so undo a conversion.
fun(Typed, Encoded) ->
    KeepType = fun(#{<<"name">> := Name} = Row) ->
        Metadata = maps:get(<<"metadata">>, Row, #{}),
        case catch {maps:get(<<"default_queue_type">>, Metadata, null),
            vhost:get_metadata(rabbit_vhost:lookup(Name))} of
            {Given, #{default_queue_type := Type}} when is_binary(Type), Given =:= null
                orelse Given =:= <<"undefined">> ->
                Row#{<<"metadata">> => Metadata#{<<"default_queue_type">> => Type}};
            _ -> Row end end,
    Said = (catch begin {ok, Content} = rabbit_json:try_decode(base64:decode(Encoded)),
        rabbit_definitions:import_parsed(Typed(case Content of
            #{<<"vhosts">> := Rows} -> Content#{<<"vhosts">> := lists:map(KeepType, Rows)}; _ -> Content end)) end),
    case Said of ok -> <<>>; _ -> unicode:characters_to_binary(io_lib:format("~0tp", [Said])) end
end.
