%% Reads the indexes and the chunks' headers of this broker's replica of a stream. It reads no messages.
-module(rmqcluster_stream_log).
-export([entry_times/4, is_unbroken/2]).

%% Tells when a stream has received its entries, which AMQP does not deliver. Call it on the stream's leader. Start is
%% an offset, `first`, or {timestamp, Milliseconds}.
%% A row has the first offset of each second, and that second. `next` is the first offset that the rows do not cover.
entry_times(VHost, Name, Start, ChunksMax) ->
    Counter = {'rmqcluster_entry_times', self()},
    {ok, Opened} = osiris:init_reader(writer(VHost, Name), Start, {Counter, []}),
    {Log, Rows} = try times(Opened, ChunksMax, []) after osiris_counters:delete(Counter) end,
    NextOffset = osiris_log:next_offset(Log),
    osiris_log:close(Log),
    #{rows => lists:reverse(Rows), next => NextOffset}.

id(VHost, Name) -> map_get(name, amqqueue:get_type_state(rmqcluster_queue_records:fetch(VHost, Name))).

writer(VHost, Name) ->
    try rabbit_stream_coordinator:writer_pid(id(VHost, Name)) of {ok, Writer} -> Writer
    catch error:undef -> amqqueue:get_pid(rmqcluster_queue_records:fetch(VHost, Name))  % RabbitMQ 3.10
    end.

times(Log, 0, Rows) -> {Log, Rows};
times(Log, Left, Rows) ->
    case {osiris_log:read_header(Log), Rows} of
        {{ok, #{timestamp := Time}, Next}, [[_, Second] | _]} when Time div 1000 =:= Second ->
            times(Next, Left - 1, Rows);
        {{ok, #{timestamp := Time, chunk_id := Offset}, Next}, _} ->
            times(Next, Left - 1, [[Offset, Time div 1000] | Rows]);
        {{end_of_stream, Ended}, _} -> {Ended, Rows}
    end.

%% Tells whether a reader could get from the oldest to the newest segment. The check before a boot cannot vouch for
%% that: files may have gone since, or an earlier release may have booted this broker.
is_unbroken(VHost, Name) ->
    try
        Directory = osiris_log:directory(#{name => id(VHost, Name)}),
        {ok, Files} = file:list_dir(Directory),
        Offsets = [list_to_integer(filename:rootname(File)) || File <- Files, filename:extension(File) =:= ".index"],
        leads_to(Directory, lists:min(Offsets), lists:max(Offsets))
    catch _:_ -> false
    end.

%% A segment's files are named after its first offset. Its last chunk must be complete, and gives the offset of the next
%% segment. An index has a header of 8 bytes and records of 29, and a chunk has a header of 48.
leads_to(Directory, Offset, Newest) when Offset < Newest ->
    Index = path(Directory, Offset, "index"),
    Segment = path(Directory, Offset, "segment"),
    LastRecord = 8 + 29 * ((filelib:file_size(Index) - 8) div 29 - 1),
    {ok, <<ChunkOffset:64, _:128, Position:32, _>>} = read(Index, LastRecord, 29),
    {ok, <<"OSIL", _:32, 16#50>>} = read(Segment, 0, 9),
    {ok, <<16#50, _:24, Messages:32, _:128, ChunkOffset:64, _:32, DataBytes:32, TrailerBytes:32, FilterBytes, _:24>>} =
        read(Segment, Position, 48),
    Position + 48 + DataBytes + TrailerBytes + FilterBytes =< filelib:file_size(Segment)
        andalso ChunkOffset + Messages > Offset andalso leads_to(Directory, ChunkOffset + Messages, Newest);
leads_to(Directory, Offset, _) -> filelib:is_regular(path(Directory, Offset, "segment")).

path(Directory, Offset, Suffix) -> filename:join(Directory, io_lib:format("~20..0B.~s", [Offset, Suffix])).

read(Path, Position, Length) ->
    {ok, File} = file:open(Path, [read, raw, binary]),
    try file:pread(File, Position, Length) after file:close(File) end.
