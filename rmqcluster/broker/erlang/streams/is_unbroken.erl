%% Tells whether a reader could get from the oldest to the newest segment of this broker's replica of a stream. It reads
%% only indexes and headers, and no messages.
%% The check before a boot cannot vouch for that: files may have gone since, or an earlier release may have booted this
%% broker.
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
        %% A segment's files are named after its first offset. Its last chunk must be complete, and gives the offset of
        %% the next segment. An index has a header of 8 bytes and records of 29, and a chunk has a header of 48.
        Follow = fun
            Again(Offset) when Offset < Newest ->
                Index = PathOf(Offset, "index"),
                Segment = PathOf(Offset, "segment"),
                LastRecord = 8 + 29 * ((filelib:file_size(Index) - 8) div 29 - 1),
                {ok, <<ChunkOffset:64, _:128, Position:32, _>>} = Read(Index, LastRecord, 29),
                {ok, <<"OSIL", _:32, 16#50>>} = Read(Segment, 0, 9),
                {ok, <<16#50, _:24, Messages:32, _:128, ChunkOffset:64, _:32, DataBytes:32, TrailerBytes:32,
                    FilterBytes, _:24>>} = Read(Segment, Position, 48),
                Position + 48 + DataBytes + TrailerBytes + FilterBytes =< filelib:file_size(Segment)
                    andalso ChunkOffset + Messages > Offset andalso Again(ChunkOffset + Messages);
            Again(Offset) ->
                filelib:is_regular(PathOf(Offset, "segment"))
        end,
        Follow(lists:min(Offsets))
    catch _:_ -> false
    end
end.
