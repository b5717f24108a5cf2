%% Replaces the signatures of global parameters after a change of the cookie.
%% Renewals has [Name, Old, New] for each parameter, and Field is the key of the signature in its value. A parameter is
%% changed only if it still has the old signature.
fun(Field, Renewals) ->
    Pairs = fun(Map) when is_map(Map) -> maps:to_list(Map); (List) when is_list(List) -> List; (_) -> [] end,
    [rabbit_runtime_parameters:set_global(Name,
         if is_map(Value) -> Value#{Field => New}; true -> lists:keystore(Field, 1, Value, {Field, New}) end,
         <<"rmqcluster">>)
     || [Name, Old, New] <- Renewals, Value <- [(fun(ParameterKey) -> case catch rabbit_runtime_parameters:value_global(atom_to_binary(ParameterKey)) of ParameterValue when is_tuple(ParameterValue); ParameterValue =:= not_found -> rabbit_runtime_parameters:value_global(ParameterKey); ParameterValue -> ParameterValue end end)(binary_to_atom(Name, utf8))],
        lists:member({Field, Old}, Pairs(Value))],
    null
end.
