%% Calls the fun in the text Source with Arguments on each of the nodes Targets, in parallel. Returns a list of {Node,
%% Value}, where Value is null if the call failed or timed out.
%% The fun is sent as a parsed expression, because a function value runs only on nodes that have the very same code.
fun(Targets, Source, Arguments, Timeout) ->
    {ok, Tokens, _} = erl_scan:string(Source ++ "."),
    {ok, [{'fun', Location, {clauses, [{clause, _, Parameters, [], Body}]}}]} = erl_parse:parse_exprs(Tokens),
    %% Build `[begin Body end || {Parameters} <- Arguments]`, which the interpreter runs faster than a call of the fun.
    %% `inlined` in __init__.py does the same.
    Call = [{lc, Location, {block, Location, Body},
        [{generate, Location, {tuple, Location, Parameters}, {var, Location, 'Arguments'}}]}],
    Nodes = [rabbit_data_coercion:to_atom(Target) || Target <- Targets],
    Bindings = [{'Arguments', [list_to_tuple(Arguments)]}],
    %% Unlike exprs/2, exprs/3 does not lint the code first, which would be a third of the work.
    Replies = erpc:multicall(Nodes, erl_eval, exprs, [Call, Bindings, none], Timeout),
    lists:zip(Nodes, [case Reply of {ok, {value, [Value], _}} -> Value; _ -> null end || Reply <- Replies])
end.
