%% Prints those of the files in the plain arguments whose fun has a receive with a guard or a binary pattern.
fun() ->
    Nodes = fun
        Within(Term) when is_tuple(Term) -> [Term | Within(tuple_to_list(Term))];
        Within(Term) when is_list(Term) -> lists:flatmap(Within, Term);
        Within(_) -> []
    end,
    IsUnsafe = fun({clause, _, Patterns, Guards, _}) -> Guards =/= [] orelse lists:keymember(bin, 1, Nodes(Patterns)) end,
    Check = fun(File) ->
        {ok, Text} = file:read_file(File),
        {ok, Tokens, _} = erl_scan:string(unicode:characters_to_list(Text)),
        {ok, Expressions} = erl_parse:parse_exprs(Tokens),
        Clauses = [Clause || Node <- Nodes(Expressions), element(1, Node) =:= 'receive', Clause <- element(3, Node)],
        lists:any(IsUnsafe, Clauses) andalso io:format("~ts~n", [File])
    end,
    lists:foreach(Check, init:get_plain_arguments()),
    halt()
end.
