%% Writes a file atomically, so that a power cut cannot leave it half written. Only its owner can ever read it.
fun(Path, Content) ->
    Temporary = Path ++ ".new",
    _ = file:delete(Temporary),
    %% Create it empty, and restrict its mode before it gets the secret.
    ok = file:write_file(Temporary, <<>>),
    ok = file:change_mode(Temporary, 8#600),
    ok = file:write_file(Temporary, Content, [sync]),
    ok = file:change_mode(Temporary, 8#400),
    ok = file:rename(Temporary, Path),
    {ok, Directory} = file:open(filename:dirname(Path), [read, raw, directory]),
    _ = file:sync(Directory),
    file:close(Directory)
end.
