%% Prints what is wrong with the file of Erlang terms on the command line, and halts.
fun() ->
    [File] = init:get_plain_arguments(),
    io:put_chars(case file:consult(File) of
        {ok, [Terms]} when is_list(Terms) -> "";
        {ok, _} -> "1: there must be one list, which ends with ].";
        {error, Reason} -> file:format_error(Reason) end),
    halt()
end.
