%% Writes a file that is complete or absent after a power cut, and never readable by others.
fun(Path, Content) ->
    New = Path ++ ".new",
    _ = file:delete(New),
    ok = file:write_file(New, <<>>),
    ok = file:change_mode(New, 8#600),
    ok = file:write_file(New, Content, [sync]),
    ok = file:change_mode(New, 8#400),
    ok = file:rename(New, Path),
    {ok, Directory} = file:open(filename:dirname(Path), [read, raw, directory]),
    _ = file:sync(Directory),
    file:close(Directory)
end.
