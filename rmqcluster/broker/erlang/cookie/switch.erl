%% Gives this broker another cookie, on disk and then in memory. Write is write_file.erl.
fun(Write, Keyring, CookieFile, Cookie) ->
    ok = Write(filename:join(filename:dirname(Keyring), CookieFile), Cookie),
    true = erlang:set_cookie(node(), binary_to_atom(Cookie, latin1))
end.
