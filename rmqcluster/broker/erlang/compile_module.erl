%% Compiles the text of a module on the node Compiler, and returns {Name, Code}. It does not load the module.
fun(Compiler, Text, Timeout) ->
    %% Splits the tokens at each full stop, and parses each form.
    ParseForms = fun Again([]) -> []; Again(Tokens) ->
        {Form, [Dot | Rest]} = lists:splitwith(fun(Token) -> element(1, Token) =/= dot end, Tokens),
        {ok, Parsed} = erl_parse:parse_form(Form ++ [Dot]), [Parsed | Again(Rest)] end,
    {ok, AllTokens, _} = erl_scan:string(binary_to_list(Text)),
    {ok, Name, Code} = erpc:call(Compiler, compile, forms, [ParseForms(AllTokens), [return_errors, no_ssa_opt]],
        Timeout),
    {Name, Code}
end.
