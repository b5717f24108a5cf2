%% Gives this broker another Erlang cookie: first on disk, and then in memory.
%% The file named CookieFile is in the same directory as the file Keyring. Write is the fun in write_file.erl.
fun(Write, Keyring, CookieFile, Cookie) ->
    ok = Write(filename:join(filename:dirname(Keyring), CookieFile), Cookie),
    true = erlang:set_cookie(node(), binary_to_atom(Cookie, latin1))
end.
