%% Could a reader get from the oldest to the newest segment of this broker's replica? It reads no messages.
%% The check before a boot cannot vouch for that: files may have gone since, or an earlier release booted this broker.
fun(VHost, Name) ->
    Read = fun(Path, Position, Length) ->
        {ok, File} = file:open(Path, [read, raw, binary]),
        try file:pread(File, Position, Length) after file:close(File) end
    end,
    try
        {ok, Queue} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
        Directory = osiris_log:directory(maps:with([name], amqqueue:get_type_state(Queue))),
        PathOf = fun(Offset, Suffix) -> filename:join(Directory, io_lib:format("~20..0B.~s", [Offset, Suffix])) end,
        {ok, Files} = file:list_dir(Directory),
        Offsets = [list_to_integer(filename:rootname(File)) || File <- Files, filename:extension(File) =:= ".index"],
        Newest = lists:max(Offsets),
        Follow = fun
            Again(Offset) when Offset < Newest ->
                Index = PathOf(Offset, "index"),
                Segment = PathOf(Offset, "segment"),
                LastRecord = 8 + 29 * ((filelib:file_size(Index) - 8) div 29 - 1),
                {ok, <<Last:64, _:128, Position:32, _>>} = Read(Index, LastRecord, 29),
                {ok, <<"OSIL", _:32, 16#50>>} = Read(Segment, 0, 9),
                {ok, <<16#50, _:24, Messages:32, _:128, Last:64, _:32, Data:32, Trailer:32, Filter, _:24>>} =
                    Read(Segment, Position, 48),
                Position + 48 + Data + Trailer + Filter =< filelib:file_size(Segment)
                    andalso Last + Messages > Offset andalso Again(Last + Messages);
            Again(Offset) ->
                filelib:is_regular(PathOf(Offset, "segment"))
        end,
        Follow(lists:min(Offsets))
    catch _:_ -> false
    end
end.
