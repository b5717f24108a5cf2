%% Lists the global parameters that have a signature in Field, as [Name, Signature].
%% A value is a list of pairs or a map, depending on what has written it.
fun(Field) ->
    Pairs = fun(Map) when is_map(Map) -> maps:to_list(Map); (List) when is_list(List) -> List; (_) -> [] end,
    [[rabbit_data_coercion:to_binary(proplists:get_value(name, Row)), Signature]
        || Row <- rabbit_runtime_parameters:list_global(), {Key, Signature} <- Pairs(proplists:get_value(value, Row)),
           Key =:= Field, is_binary(Signature)]
end.
