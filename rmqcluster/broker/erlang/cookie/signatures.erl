%% Returns [Name, Signature] for each global parameter whose value has a signature under the key Field.
%% A value is either a list of pairs or a map, depending on how it was written.
fun(Field) ->
    Pairs = fun(Map) when is_map(Map) -> maps:to_list(Map); (List) when is_list(List) -> List; (_) -> [] end,
    [[rabbit_data_coercion:to_binary(proplists:get_value(name, Row)), Signature]
        || Row <- rabbit_runtime_parameters:list_global(), {Key, Signature} <- Pairs(proplists:get_value(value, Row)),
           Key =:= Field, is_binary(Signature)]
end.
