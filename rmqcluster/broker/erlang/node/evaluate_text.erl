%% Evaluates the expression in Text, whose value is a binary. Returns "+" and that value, or "-" and the reason for its
%% failure, in about ReasonLength characters, or whole if that is -1.
%% The expression runs in another process, which goes on if its caller gives up: it may be loading or storing
%% something. Unlike exprs/2, exprs/3 does not lint it first.
%% This is no module: it evaluates the expressions that load them, and has to report why that fails.
fun(Text, TimeoutMs, ReasonLength) ->
    try
        {ok, Tokens, _} = erl_scan:string(unicode:characters_to_list(Text)),
        {ok, Expressions} = erl_parse:parse_exprs(Tokens),
        {value, Value, _} = erpc:call(node(), erl_eval, exprs, [Expressions, [], none], TimeoutMs),
        <<"+", Value/binary>>
    catch _:Failure ->
        unicode:characters_to_binary(io_lib:format("-~0tp", [Failure], [{chars_limit, ReasonLength}]))
    end
end.
