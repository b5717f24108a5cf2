%% Checks the syntax of the file that the command line names, such as advanced.config, which must hold one list of
%% Erlang terms. Prints what is wrong, or nothing if it is valid, and halts.
fun() ->
    [File] = init:get_plain_arguments(),
    io:put_chars(case file:consult(File) of
        {ok, [Terms]} when is_list(Terms) -> "";
        {ok, _} -> "1: there must be one list, which ends with ].";
        {error, Reason} -> file:format_error(Reason) end),
    halt()
end.
