%% Compiles and loads those of some modules that this broker lacks. A module is never loaded without those that it
%% needs, and no process is ever killed for running older code.
%% Each of Modules is {Name, NamesThatItNeeds, Text}, where Text is compressed and in base64. What is loaded is also
%% kept, so that shared/rmqcluster_code.erl can copy it to other brokers.
fun(Modules) ->
    Lacking = fun(Rows) -> [Row || Row <- Rows, not erlang:module_loaded(element(1, Row))] end,
    Parse = fun
        Again([]) -> [];
        Again(Tokens) ->
            {FormTokens, [Dot | Rest]} = lists:splitwith(fun(Token) -> element(1, Token) =/= dot end, Tokens),
            {ok, Form} = erl_parse:parse_form(FormTokens ++ [Dot]),
            [Form | Again(Rest)]
    end,
    Compile = fun({Name, Needs, Text}) ->
        {ok, TextTokens, _} = erl_scan:string(binary_to_list(zlib:uncompress(base64:decode(Text)))),
        Forms = Parse(TextTokens),
        {ok, Name, Beam} = compile:forms(Forms, [return_errors, no_ssa_opt]),
        persistent_term:put({'rmqcluster_code', Name}, {Needs, Beam, term_to_binary(Forms, [compressed])}),
        {Name, "", Beam}
    end,
    %% Loading may fail because other callers have loaded some of the same modules meanwhile.
    Load = fun
        Retry([]) -> true;
        Retry(Compiled) ->
            Outcome = code:atomic_load(Compiled),
            Left = Lacking(Compiled),
            Left =/= Compiled orelse error(Outcome),
            Retry(Left)
    end,
    Load(Lacking(lists:map(Compile, Lacking(Modules))))
end.
