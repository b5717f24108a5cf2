%% Reads a stream's entries from its leader's files, as they are stored. It gets only what is committed.
%%
%% Each chunk is checked against its checksum, and a damaged one is taken from another replica. An entry that the
%% stream's retention removes before it is read has vanished.
-module(rmqcluster_backup_stream).
-export([locate/0, list/1, follow/1, mark/1, read/1, writer/1, chunk_at/2]).
-import(rmqcluster_backup, [fail/2]).

answer_ms() -> 10000.
%% The limits of one row. A large chunk becomes several.
row_messages() -> 1000.
row_bytes() -> 1024 * 1024.

locate() ->
    [[unicode:characters_to_binary(Stream), replica(Stream), 0]
        || {Stream, Pid, _, [osiris_writer]} <- supervisor:which_children(osiris_server_sup), is_pid(Pid)].

%% A stream's id has the time of its declaration, and is the same on all replicas.
replica(Stream) -> erlang:crc32(unicode:characters_to_binary(Stream)).

writer(Q) -> writer_of(map_get(name, amqqueue:get_type_state(Q))).

writer_of(Stream) ->
    case catch rabbit_stream_coordinator:writer_pid(Stream) of
        {ok, Writer} -> Writer;
        _ -> fail("it has no leader", [])
    end.

%% Returns {Listing, Reader}. The consumers' offsets are read before the mark, so none lies behind what is saved.
list(#{<<"id">> := Id, <<"replicas">> := Replicas, <<"read_to">> := ReadTo, <<"bookmark">> := Text}) ->
    Stream = unicode:characters_to_list(Id),
    Writer = writer_of(Stream),
    node(Writer) =:= node() orelse fail("its leader has changed", []),
    #{offsets := Offsets} = osiris:read_tracking(Writer),
    Stats = osiris:get_stats(Writer),
    Bookmark = case Text of <<>> -> none; _ -> rabbit_json:decode(Text) end,
    Continues = lists:member(replica(Stream), Replicas) andalso is_same(Writer, Stats, Bookmark),
    Head = head(Writer, Stats),
    Reader = #{stream => Stream, writer => Writer, head => Head, has_vanished => false},
    %% The stream protocol demands UTF-8 for a consumer's name.
    {#{replica => replica(Stream), continues => Continues, head => Head,
        stored_offsets => maps:filter(fun(Name, _) -> unicode:characters_to_binary(Name) =:= Name end, Offsets)},
        case Continues of
            true -> Reader#{next => max(Head, ReadTo + 1), bookmark => Bookmark};
            false -> Reader#{next => Head, bookmark => none}
        end}.

%% Returns the offset at which the stream begins. The statistics of an empty stream name the one before that, just as if
%% it had one chunk there. From RabbitMQ 4.4 on this need not be -1, so only the log can tell the two apart.
head(Writer, #{first_chunk_id := First, last_chunk_id := Last}) when First >= 0, Last =< First + 1 ->
    rmqcluster_backup_cut:apart(fun() ->
        case catch open(Writer, first) of
            {ok, Log} -> close(Log), osiris_log:next_offset(Log);
            _ -> First
        end
    end);
head(_, #{first_chunk_id := First}) -> max(0, First).

%% Tells whether the stream still has the last chunk that was read. After a loss of its majority, it may have been cut
%% back, and have other entries at the same offsets.
is_same(_, _, none) -> true;
is_same(_, #{last_chunk_id := Last}, [Id, _, _]) when Last =< Id -> Last =:= Id;
is_same(Writer, _, [Id, _, Stamp]) ->
    rmqcluster_backup_cut:apart(fun() ->
        case chunk_at(Writer, Id) of
            {ok, #{id := Found} = Chunk} when Found =< Id -> stamp(Chunk) =:= Stamp;
            _ -> true
        end
    end).

stamp(#{id := Id, time := Time, crc := Crc}) -> erlang:phash2({Id, Time, Crc}).

follow(Reader) -> Reader.

%% Fixes the last chunk to read. The writer answers the call only after it has written all that reached it before.
mark(#{stream := Stream, writer := Writer} = Reader) ->
    osiris:read_tracking(Writer, <<"rmqcluster">>),
    #{last_chunk_id := End} = osiris:get_stats(Writer),
    IsCommitted = fun() -> map_get(committed_chunk_id, osiris:get_stats(Writer)) >= End end,
    rmqcluster_backup_cut:await(IsCommitted, "its newest messages have no majority"),
    writer_of(Stream) =:= Writer orelse fail("its leader has changed", []),
    Reader#{'end' => End}.

read(#{head := Head, again := Again, 'end' := End, next := Next, bookmark := Bookmark} = Reader) ->
    #{has_vanished := HasVanished} = case Again of
        none -> Reader;
        _ -> rmqcluster_backup_cut:begin_parts(again), chunks(closed, Reader#{next := Head, last => Again})
    end,
    rmqcluster_backup_cut:begin_parts(listed),
    Rest = Reader#{has_vanished := HasVanished, last => none},
    Read = case Bookmark of
        _ when End < Head -> Rest;
        [End, After, _] when Next >= After -> Rest;
        _ -> chunks(closed, Rest)
    end,
    #{has_vanished => map_get(has_vanished, Read), read_to => map_get(next, Read) - 1,
        bookmark => as_text(map_get(bookmark, Read))}.

as_text(none) -> <<>>;
as_text(Bookmark) -> iolist_to_binary(rabbit_json:encode(Bookmark)).

%% Reads from the offset `next` up to the chunk `end`, or up to the offset `last`. Every number is less than `none`.
chunks(Log, #{next := Next, last := Last} = Reader) when Next > Last -> close(Log), Reader;
chunks(Log, #{writer := Writer, next := Next, 'end' := End} = Reader) ->
    {Chunk, Rest} = case next_chunk(Log, Writer, min(Next, End)) of
        {ok, Found, Opened} -> {Found, Opened};
        error -> {recovered(Reader, min(Next, End)), closed}
    end,
    case Chunk of
        #{id := Id} when Id < End -> chunks(Rest, closing_on_failure(Rest, fun() -> add(Chunk, Reader) end));
        #{id := End} -> close(Rest), add(Chunk, Reader);
        _ -> close(Rest), Reader#{has_vanished := true}
    end.

closing_on_failure(Log, Fun) ->
    try Fun() catch Class:Reason:Stack -> close(Log), erlang:raise(Class, Reason, Stack) end.

%% Damage looks just like a file that retention is removing, so it also counts as vanished, and the next cut decides.
add(#{id := Id, entries := damaged, 'after' := After}, #{next := Next} = Reader) ->
    After > Next andalso rmqcluster_backup_cut:add_damage(Next, 0, After - Next),
    Reader#{next := max(Next, After), has_vanished := true, bookmark := [Id, After, null]};
add(#{id := Id, entries := Entries, time := Time, 'after' := After} = Chunk, #{next := Next, last := Last} = Reader) ->
    add_rows([Entry || {Offset, _} = Entry <- Entries, Offset >= Next, Offset =< Last], Time),
    Reader#{next := max(Next, After), has_vanished := map_get(has_vanished, Reader) orelse Id > Next,
        bookmark := [Id, After, stamp(Chunk)]}.

add_rows([], _) -> ok;
add_rows([{First, _} | _] = Entries, Time) ->
    {Messages, Records, Rest} = row(Entries, 0, 0, []),
    rmqcluster_backup_cut:add({First, First + Messages - 1, 0, Messages},
        [rmqcluster_backup_records:of_chunk(First, Time) | Records]),
    add_rows(Rest, Time).

row(Entries, Messages, Bytes, Records) ->
    case Entries =:= [] orelse Messages >= row_messages() orelse Bytes >= row_bytes() of
        true -> {Messages, lists:reverse(Records), Entries};
        false ->
            {Count, Added} = rmqcluster_backup_records:of_entry(element(2, hd(Entries))),
            row(tl(Entries), Messages + Count, Bytes + iolist_size(Added), [Added | Records])
    end.

%% Returns the chunk with this offset from another replica, or a chunk whose entries are `damaged`.
recovered(#{stream := Stream, writer := Writer}, Offset) ->
    rmqcluster_backup:keep_alive(),
    {ok, Members} = rabbit_stream_coordinator:members(Stream),
    is_process_alive(Writer) orelse fail("its leader has stopped", []),
    %% The leader is asked once more, since retention may have removed a file just then.
    Replicas = [Writer | [Pid || {Pid, _} <- maps:values(Members), Pid =/= Writer]],
    case from_replicas(Replicas, Writer, Offset, damaged) of
        {ok, Chunk} ->
            chunk_at(Writer, Offset) =:= damaged andalso rmqcluster_altered:mark_stream(Stream, Offset),
            Chunk;
        damaged -> #{id => Offset, entries => damaged, 'after' => following(Writer, Offset)};
        silent -> fail("its leader's files are damaged, and another replica does not answer", [])
    end.

from_replicas([], _, _, Outcome) -> Outcome;
from_replicas([Pid | Pids], Writer, Offset, Outcome) ->
    case catch erpc:call(node(Pid), rmqcluster_backup_stream, chunk_at, [Pid, Offset], answer_ms()) of
        {ok, #{id := Id}} = Found when Id =< Offset; Pid =:= Writer -> Found;
        {ok, _} -> from_replicas(Pids, Writer, Offset, Outcome);  % Its retention is ahead of the leader's.
        damaged -> from_replicas(Pids, Writer, Offset, Outcome);
        _ -> from_replicas(Pids, Writer, Offset, silent)
    end.

%% Returns {ok, Chunk} for this offset, or for the first one if retention has removed it. Otherwise the replica is
%% `damaged`, or `behind`.
chunk_at(Replica, Offset) ->
    #{committed_chunk_id := Committed} = osiris:get_stats(Replica),
    case next_chunk(closed, Replica, Offset) of
        {ok, Chunk, Log} -> close(Log), {ok, Chunk};
        _ when Committed < Offset -> behind;
        _ -> damaged
    end.

%% Returns {ok, Chunk, Log}, or closes the log and returns `error`.
next_chunk(closed, Replica, Offset) ->
    case catch open(Replica, Offset) of
        {ok, Log} -> next_chunk(Log, Replica, Offset);
        _ -> error
    end;
next_chunk(Log, Replica, Offset) ->
    try
        {ok, Data, Rest} = osiris_log:read_chunk(Log),  % It verifies the checksum.
        #{id := Id} = Chunk = parse(Data),
        true = Id =< Offset orelse map_get(first_chunk_id, osiris:get_stats(Replica)) > Offset,
        case Chunk of
            %% No checksum covers the header, and only a restore writes such a chunk, so the index has to confirm it.
            #{entries := [], 'after' := After} when After =/= Id + 1 ->
                Confirmed = Chunk#{'after' := following(Replica, Id)},
                close(Rest),
                {ok, Confirmed, closed};
            _ -> {ok, Chunk, Rest}
        end
    catch _:_ -> close(Log), error
    end.

open(Replica, Offset) -> osiris:init_reader(Replica, Offset, {{rmqcluster_backup, make_ref()}, []}).

close(closed) -> ok;
close(Log) -> osiris_log:close(Log).

%% Chunks of the types 1 and 2 hold the consumers' offsets, and no entries.
parse(<<_, Type, _:16, Count:32, Time:64/signed, _:64, Id:64, Crc:32, Size:32, _:32, FilterSize, _:24,
        _:FilterSize/binary, Data:Size/binary, _/binary>>) when Type =< 2 ->
    #{id => Id, time => Time, crc => Crc, 'after' => Id + Count,
        entries => case Type of 0 -> entries(Data, Id, Id + Count); _ -> [] end}.

entries(<<>>, After, After) -> [];
entries(<<0:1, Size:31, Entry:Size/binary, Rest/binary>>, Offset, After) ->
    [{Offset, Entry} | entries(Rest, Offset + 1, After)];
entries(<<1:1, Compression:3, _:4, Count:16, Plain:32, Size:32, Data:Size/binary, Rest/binary>>, Offset, After) ->
    [{Offset, {batch, Count, Compression, Plain, Data}} | entries(Rest, Offset + Count, After)].

%% Returns the id of the chunk that follows the one with this offset, as the stream's index has it. For the stream's
%% last chunk, it returns the next offset.
following(Replica, Offset) ->
    following(Replica, Offset, Offset, max(Offset, map_get(last_chunk_id, osiris:get_stats(Replica))) + 1).

following(_, _, Low, High) when High =< Low + 1 -> High;
following(Replica, Offset, Low, High) ->
    Middle = (Low + High) div 2,
    Start = try open(Replica, Middle) of
        {ok, Log} -> close(Log), osiris_log:next_offset(Log);
        _ -> Offset
    catch _:_ -> Offset
    end,
    case Start > Offset of
        true -> following(Replica, Offset, Low, min(Start, Middle));
        false -> following(Replica, Offset, Middle, High)
    end.
