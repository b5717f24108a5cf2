%% Verifies every entry in the files of this broker's replica of a quorum queue or a stream.
%%
%% A backup reads only from leaders, so nobody has seen the other replicas' entries. A copy from an altered one could
%% spread its damage under a new checksum.
-module(rmqcluster_checksums).
-export([verify/4]).

settling_ms() -> 500.

%% Kind is that of the part. Returns whether all are sound, and marks the replica if one is not. Fails after Ms, and if
%% a file cannot be read or has an unknown format.
verify(Kind, VHost, Name, Ms) ->
    Queue = rmqcluster_queue_records:fetch(VHost, Name),
    Until = erlang:monotonic_time(millisecond) + Ms,
    case Kind of
        <<"log">> ->
            <<_/binary>> = UId = rmqcluster_ra:uid(rmqcluster_ra:name(Queue)),
            Mark = fun(Index) -> rmqcluster_altered:mark_replica(UId, Index) end,
            are_sound(segments(rmqcluster_ra:directory(UId)), fun in_log/1, Mark, Until);
        <<"stream">> ->
            #{name := Id} = amqqueue:get_type_state(Queue),
            Mark = fun(Offset) -> rmqcluster_altered:mark_stream(Id, Offset) end,
            are_sound(segments(osiris_log:directory(#{name => Id})), fun in_stream/1, Mark, Until)
    end.

%% The newest comes first, since its damage is the last that retention removes.
segments(Directory) ->
    {ok, Files} = file:list_dir(Directory),
    [filename:join(Directory, File) || File <- lists:reverse(lists:sort(Files)), filename:extension(File) =:= ".segment"].

are_sound([], _, _, _) -> true;
are_sound([Path | Paths], Find, Mark, Until) ->
    erlang:monotonic_time(millisecond) < Until orelse error(timeout),
    %% The file may just be being written.
    case in_file(Path, Find) =:= none orelse begin timer:sleep(settling_ms()), in_file(Path, Find) end of
        Position when is_integer(Position) -> Mark(Position), false;
        _ -> are_sound(Paths, Find, Mark, Until)
    end.

%% Returns the index or offset of an altered entry, or `none`.
in_file(Path, Find) ->
    case file:open(Path, [read, raw, binary]) of
        {ok, File} -> try Find(File) after file:close(File) end;
        {error, enoent} -> none
    end.

%% broker/node/raft_files.py has the format.
in_log(File) ->
    {ok, <<"RASG", Version:16, Capacity:16>>} = file:pread(File, 0, 8),
    OffsetBits = maps:get(Version, #{1 => 32, 2 => 64}),
    Records = bytes(File, 8, Capacity * (24 + OffsetBits div 8)),
    in_entries(File, [{Index, Offset, Length, Crc}
        || <<Index:64, _:64, Offset:OffsetBits, Length:32, Crc:32>> <= Records, Offset > 0]).

in_entries(_, []) -> none;
in_entries(File, [{Index, Offset, Length, Crc} | Entries]) ->
    case Crc =:= 0 orelse crc(File, Offset, Length, 0) =:= Crc of  % Checksums can be switched off.
        true -> in_entries(File, Entries);
        false -> Index
    end.

in_stream(File) -> in_chunks(File, 8, none).

%% A chunk that reaches beyond the file's end is still being written. rmqcluster_stream_log.erl finds a real gap.
in_chunks(File, At, Next) ->
    case bytes(File, At, 48) of
        <<16#50, _:24, Count:32, _:128, Offset:64, Crc:32, Size:32, TrailerSize:32, FilterSize, _:24>> ->
            case crc(File, At + 48 + FilterSize, Size, 0) of
                Crc -> in_chunks(File, At + 48 + FilterSize + Size + TrailerSize, Offset + Count);
                short -> none;
                _ -> Offset
            end;
        Header when byte_size(Header) < 48 -> none;
        _ when is_integer(Next) -> Next
    end.

%% Reads in pieces, because a damaged length may be gigabytes.
crc(_, _, 0, Crc) -> Crc;
crc(File, At, Length, Crc) ->
    case bytes(File, At, min(Length, 1024 * 1024)) of
        <<>> -> short;
        Data -> crc(File, At + byte_size(Data), Length - byte_size(Data), erlang:crc32(Crc, Data))
    end.

bytes(File, At, Length) -> case file:pread(File, At, Length) of {ok, Data} -> Data; eof -> <<>> end.
