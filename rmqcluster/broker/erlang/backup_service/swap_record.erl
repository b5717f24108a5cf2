%% Replaces the text in the global parameter Name with New, if it is Expected or contains Own. Returns what the parameter
%% holds afterwards, which is empty if it is missing or no text.
%% RabbitMQ's usual function is avoided where possible, since it logs each change and publishes an event for it.
fun(Name, Expected, Own, New) ->
    Swap = fun() ->
        %% Khepri's local copy may lag.
        _ = (catch rabbit_khepri:is_enabled() andalso rabbit_khepri:fence(5000)),
        Current = case (fun(ParameterKey) -> case catch rabbit_runtime_parameters:value_global(atom_to_binary(ParameterKey)) of ParameterValue when is_tuple(ParameterValue); ParameterValue =:= not_found -> rabbit_runtime_parameters:value_global(ParameterKey); ParameterValue -> ParameterValue end end)(Name) of Text when is_binary(Text) -> Text; _ -> <<>> end,
        case {Current =:= Expected orelse binary:match(Current, Own) =/= nomatch, code:ensure_loaded(rabbit_db_rtparams)} of
            {false, _} -> Current;
            {true, {module, _}} -> _ = rabbit_db_rtparams:set(Name, New), New;
            {true, _} -> ok = rabbit_runtime_parameters:set_global(Name, New, <<"rmqcluster">>), New end end,
    <<_/binary>> = global:trans({Name, self()}, Swap, [node() | nodes()], 5)
end.
