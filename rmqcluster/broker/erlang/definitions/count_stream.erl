%% Returns the fields of `CountedMessages` (discards.py) for a stream. It runs on the node of the stream's writer.
%% A segment's files are named after the offset of its first message. Its index has 29 bytes for each chunk.
fun(Q) ->
    #{offset := Last} = osiris_counters:overview({osiris_writer, amqqueue:get_name(Q)}),
    Directory = unicode:characters_to_list(osiris_log:directory(maps:with([name], amqqueue:get_type_state(Q)))),
    Segments = [filename:join(Directory, File) || File <- lists:sort(filelib:wildcard("*.segment", Directory))],
    Offsets = [list_to_integer(filename:basename(Segment, ".segment")) || Segment <- Segments],
    Age = case Segments of
        [_] -> 0;
        [Oldest | _] ->
            {ok, Index} = file:open(filename:rootname(Oldest) ++ ".index", [read, raw, binary]),
            {ok, _} = file:position(Index, {eof, -29}),
            {ok, <<_:64, Written:64/signed, _/binary>>} = file:read(Index, 29),
            ok = file:close(Index),
            (erlang:system_time(millisecond) - Written) div 1000 end,
    #{messages => Last + 1 - hd(Offsets), limited => lists:last(Offsets) - hd(Offsets),
        size_bytes => lists:sum(lists:map(fun filelib:file_size/1, Segments)), age_seconds => Age}
end.
