%% Verifies every entry in the files of this broker's replica of a quorum queue or a stream.
%%
%% A backup reads only from leaders, so nobody has seen the other replicas' entries. A copy from an altered one could
%% spread its damage under a new checksum.
-module(rmqcluster_checksums).
-export([verify/5]).

settling_ms() -> 500.
index_record_bytes() -> 29.

%% Kind is that of the part. Returns whether all are sound, and marks the replica if one is not. Fails if a file cannot
%% be read or has an unknown format.
%% After Ms, and at least one entry, it returns the *place* at which to go on instead: a file's name, and a position in
%% it. Places has that for each node that has begun.
verify(Kind, VHost, Name, Places, Ms) ->
    Queue = rmqcluster_queue_records:fetch(VHost, Name),
    Place = maps:get(atom_to_binary(node()), Places, null),
    Until = erlang:monotonic_time(millisecond) + Ms,
    case Kind of
        <<"log">> ->
            <<_/binary>> = UId = rmqcluster_ra:uid(rmqcluster_ra:name(Queue)),
            Mark = fun(Index) -> rmqcluster_altered:mark_replica(UId, Index) end,
            are_sound(unread(rmqcluster_ra:directory(UId), Place), fun in_log/3, Mark, Until);
        <<"stream">> ->
            #{name := Id} = amqqueue:get_type_state(Queue),
            Mark = fun(Offset) -> rmqcluster_altered:mark_stream(Id, Offset) end,
            are_sound(unread(osiris_log:directory(#{name => Id}), Place), fun in_stream/3, Mark, Until)
    end.

%% Returns {Path, From} for the segments from Place on. From is null for a segment's beginning.
%% The newest comes first, since its damage is the last that retention removes.
unread(Directory, Place) ->
    {ok, Files} = file:list_dir(Directory),
    Names = [list_to_binary(File) || File <- lists:reverse(lists:sort(Files)), filename:extension(File) =:= ".segment"],
    [{filename:join(Directory, Name), From} || Name <- Names, From <- case Place of
        [Name, Position] -> [Position];
        [Reached, _] when Name > Reached -> [];
        _ -> [null]
    end].

are_sound([], _, _, _) -> true;
are_sound([{Path, From} | Rest], Find, Mark, Until) ->
    case {settled(Find, Path, From, Until), Rest =/= [] andalso is_late(Until)} of
        {{altered, Position}, _} -> Mark(Position), false;
        {{paused, Position}, _} -> [filename:basename(Path), Position];
        {none, true} -> [filename:basename(element(1, hd(Rest))), null];
        {none, false} -> are_sound(Rest, Find, Mark, Until)
    end.

%% Find returns `none`, {paused, From}, or {altered, IndexOrOffset}. The file may just be being written or cut back, so
%% damage counts only if a second look finds it too. That look gets as long as the first has taken, and more.
settled(Find, Path, From, Until) ->
    Began = erlang:monotonic_time(millisecond),
    case Find(Path, From, Until) of
        {altered, _} ->
            timer:sleep(settling_ms()),
            Now = erlang:monotonic_time(millisecond),
            Find(Path, From, Now + (Now - Began));
        Outcome -> Outcome
    end.
is_late(Until) -> erlang:monotonic_time(millisecond) >= Until.

%% Retention or a compaction may have removed the file.
with_file(Path, Read) ->
    case file:open(Path, [read, raw, binary]) of
        {ok, File} -> try Read(File) after file:close(File) end;
        {error, enoent} -> none
    end.

%% A position is the number of entries before it. broker/node/raft_files.py has the format.
in_log(Path, null, Until) -> in_log(Path, 0, Until);
in_log(Path, From, Until) ->
    with_file(Path, fun(File) ->
        {ok, <<"RASG", Version:16, Capacity:16>>} = file:pread(File, 0, 8),
        OffsetBits = maps:get(Version, #{1 => 32, 2 => 64}),
        Records = bytes(File, 8, Capacity * (24 + OffsetBits div 8)),
        Entries = [{Index, Offset, Length, Crc}
            || <<Index:64, _:64, Offset:OffsetBits, Length:32, Crc:32>> <= Records, Offset > 0],
        in_entries(File, lists:nthtail(min(From, length(Entries)), Entries), From, Until)
    end).

in_entries(_, [], _, _) -> none;
in_entries(File, [{Index, Offset, Length, Crc} | Entries], Done, Until) ->
    IsSound = Crc =:= 0 orelse crc(File, Offset, Length, 0) =:= Crc,  % Checksums can be switched off.
    case {IsSound, Entries =/= [] andalso is_late(Until)} of
        {false, _} -> {altered, Index};
        {true, true} -> {paused, Done + 1};
        {true, false} -> in_entries(File, Entries, Done + 1, Until)
    end.

%% A position is a chunk's first byte, and its offset. A segment is named after its first offset.
in_stream(Path, null, Until) -> in_stream(Path, [8, binary_to_integer(filename:basename(Path, ".segment"))], Until);
in_stream(Path, [At, Offset], Until) ->
    %% Osiris lists a chunk in the index only after writing it. So this is read first, and the chunks up to it are whole.
    Listed = last_listed(<<(filename:rootname(Path))/binary, ".index">>),
    with_file(Path, fun(File) ->
        {ok, Size} = file:position(File, eof),
        in_chunks(File, At, Offset, {Listed, Size}, Until)
    end).

%% Returns where the last chunk begins that this index lists, or 0.
last_listed(IndexPath) ->
    Last = fun(Index) ->
        {ok, Size} = file:position(Index, eof),
        Count = (Size - 8) div index_record_bytes(),
        Count > 0 andalso bytes(Index, 8 + (Count - 1) * index_record_bytes(), index_record_bytes())
    end,
    case with_file(IndexPath, Last) of <<_:192, At:32, _>> -> At; _ -> 0 end.

%% A chunk that reaches beyond the file's end is still being written, unless the index lists it or a later one.
%% rmqcluster_stream_log.erl finds a gap between segments.
in_chunks(File, At, Expected, {Listed, Size} = Ends, Until) ->
    case bytes(File, At, 48) of
        <<16#50, _:24, Count:32, _:128, Offset:64, Crc:32, DataSize:32, TrailerSize:32, FilterSize, _:24>> ->
            End = At + 48 + FilterSize + DataSize + TrailerSize,
            IsSound = End =< Size andalso crc(File, At + 48 + FilterSize, DataSize, 0) =:= Crc,
            case {IsSound, End < Size andalso is_late(Until)} of
                {true, true} -> {paused, [End, Offset + Count]};
                {true, false} -> in_chunks(File, End, Offset + Count, Ends, Until);
                {false, _} when End > Size, At > Listed -> none;
                {false, _} -> {altered, Offset}
            end;
        Header when byte_size(Header) < 48, At > Listed -> none;
        Header when byte_size(Header) < 48; At > 8 -> {altered, Expected}
    end.

%% Reads in pieces, because a damaged length may be gigabytes.
crc(_, _, 0, Crc) -> Crc;
crc(File, At, Length, Crc) ->
    case bytes(File, At, min(Length, 1024 * 1024)) of
        <<>> -> short;
        Data -> crc(File, At + byte_size(Data), Length - byte_size(Data), erlang:crc32(Crc, Data))
    end.

bytes(File, At, Length) -> case file:pread(File, At, Length) of {ok, Data} -> Data; eof -> <<>> end.
