%% Replaces the signatures of global parameters that still have the old one.
fun(Field, Renewals) ->
    Pairs = fun(Map) when is_map(Map) -> maps:to_list(Map); (List) when is_list(List) -> List; (_) -> [] end,
    [rabbit_runtime_parameters:set_global(Name,
         if is_map(Value) -> Value#{Field => New}; true -> lists:keystore(Field, 1, Value, {Field, New}) end,
         <<"rmqcluster">>)
     || [Name, Old, New] <- Renewals, Value <- [rabbit_runtime_parameters:value_global(binary_to_atom(Name, utf8))],
        lists:member({Field, Old}, Pairs(Value))],
    null
end.
