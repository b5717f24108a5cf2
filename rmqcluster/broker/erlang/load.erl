%% Compiles and loads a set of modules, unless this broker has the one named Main. Either all are loaded or none, and no
%% process is ever killed for running older code. Sources is a function that returns the modules' texts as binaries.
%% The set is kept under Main, so that shared/rmqcluster_code.erl can copy it to other brokers.
fun(Main, Sources) ->
    Parse = fun
        Again([]) -> [];
        Again(Tokens) ->
            {FormTokens, [Dot | Rest]} = lists:splitwith(fun(Token) -> element(1, Token) =/= dot end, Tokens),
            {ok, Form} = erl_parse:parse_form(FormTokens ++ [Dot]),
            [Form | Again(Rest)]
    end,
    Compile = fun(Text) ->
        {ok, TextTokens, _} = erl_scan:string(binary_to_list(Text)),
        Forms = Parse(TextTokens),
        {ok, ModuleName, Beam} = compile:forms(Forms, [return_errors, no_ssa_opt]),
        {{ModuleName, "", Beam}, term_to_binary(Forms, [compressed])}
    end,
    erlang:module_loaded(Main) orelse begin
        {Compiled, _} = Kept = lists:unzip(lists:map(Compile, Sources())),
        persistent_term:put(Main, Kept),
        Outcome = code:atomic_load(Compiled),
        %% It may fail because other callers have loaded the same set meanwhile.
        erlang:module_loaded(Main) orelse error(Outcome)
    end
end.
