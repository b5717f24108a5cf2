%% Calls the function with this source on each node. Returns {Node, Value}, where Value is null if the call failed.
%% It travels as a parsed expression, since a function runs only on nodes with the very same code.
fun(Targets, Source, Arguments, Timeout) ->
    {ok, Scanned, _} = erl_scan:string(Source ++ "."),
    {ok, [{'fun', At, {clauses, [{clause, _, Parameters, [], Body}]}}]} = erl_parse:parse_exprs(Scanned),
    %% [begin Body end || {Parameters} <- Arguments], for the reason that `inlined` gives in __init__.py.
    Call = [{lc, At, {block, At, Body}, [{generate, At, {tuple, At, Parameters}, {var, At, 'Arguments'}}]}],
    Reached = [rabbit_data_coercion:to_atom(Target) || Target <- Targets],
    Bindings = [{'Arguments', [list_to_tuple(Arguments)]}],
    %% Unlike exprs/2, exprs/3 does not lint the code first, which would be a third of the work.
    Replies = erpc:multicall(Reached, erl_eval, exprs, [Call, Bindings, none], Timeout),
    lists:zip(Reached, [case Reply of {ok, {value, [Value], _}} -> Value; _ -> null end || Reply <- Replies])
end.
