%% Appends restored chunks to a stream, with their saved offsets and times.
%%
%% No request to a stream can choose either, so the chunks are written inside its leader's process. Offsets without an
%% entry, such as those that retention had removed, are filled with an empty tracking chunk, which readers skip.
%%
%% If the stream is already past the first saved offset, all offsets grow by the same shift. They grow further if others
%% publish in between. Stored offsets grow by the least shift, so a reader may get an entry again, but misses none.
-module(rmqcluster_backup_append).
-export([first_shifts/2, write/4, append/2]).

answer_ms() -> 20000.
patience_ms() -> 60000.
user_chunk() -> 0.
tracking_chunk() -> 1.

%% Returns the least and the most shift for a restore that begins with these records.
first_shifts(Q, [{5, <<Offset:64, _:64>>} | _]) ->
    Shift = max(0, on_leader(Q, [], now_ms() + patience_ms()) - Offset),
    [Shift, Shift].

%% Returns the new shifts once the stream has all of these records, and the stored offsets that the request has.
write(Q, Records, [Least, Most], #{<<"grace_ms">> := GraceMs, <<"stored_offsets">> := Stored}) ->
    Chunks = chunks(Records, Least, oldest_time(Q, GraceMs)),
    {_, End, _, _} = lists:last(Chunks),
    Next = on_leader(Q, Chunks, now_ms() + patience_ms()),
    map_size(Stored) > 0 andalso store_offsets(Q, maps:map(fun(_, Offset) -> min(Offset + Least, End - 1) end, Stored)),
    [Least, max(Most, Least + Next - End)].

%% Returns {Start, End, Time, Entries} for each chunk. The entries are in reverse order, as osiris wants them.
chunks([], _, _) -> [];
chunks([{5, <<Offset:64, Time:64/signed>>} | Records], Shift, Oldest) ->
    {Own, Rest} = lists:splitwith(fun({Form, _}) -> Form =/= 5 end, Records),
    Entries = lists:reverse(lists:map(fun rmqcluster_backup_records:entry/1, Own)),
    Count = lists:sum([case Entry of {batch, Messages, _, _, _} -> Messages; _ -> 1 end || Entry <- Entries]),
    [{Offset + Shift, Offset + Shift + Count, max(Time, Oldest), Entries} || Own =/= []] ++ chunks(Rest, Shift, Oldest).

%% Returns the oldest time that an entry may get, so that the stream's maximum age keeps it for the grace time.
oldest_time(Q, GraceMs) ->
    case rabbit_queue_type_util:args_policy_lookup(<<"max-age">>, fun(OfPolicy, _) -> OfPolicy end, Q) of
        undefined -> 0;
        Age -> erlang:system_time(millisecond) - max(0, rabbit_amqqueue:check_max_age(Age) - GraceMs)
    end.

%% Stores the offsets of those consumers that have none in this stream.
store_offsets(Q, Offsets) ->
    Writer = rmqcluster_backup_stream:writer(Q),
    Missing = maps:without(maps:keys(map_get(offsets, osiris:read_tracking(Writer))), Offsets),
    maps:foreach(fun(Name, Offset) -> osiris:write_tracking(Writer, Name, {offset, Offset}) end, Missing),
    #{offsets := Stored} = osiris:read_tracking(Writer),
    maps:without(maps:keys(Stored), Offsets) =:= #{} orelse rmqcluster_backup:fail("it does not store offsets", []),
    erpc:call(node(Writer), rmqcluster_backup_append, append, [Writer, []], patience_ms()).  % for their commit

%% Calls `append` on the stream's leader, and again on its successor if that fails.
on_leader(Q, Chunks, Until) ->
    try
        Writer = rmqcluster_backup_stream:writer(Q),
        [] = rmqcluster_code:copy(rmqcluster_backup, [node(Writer)]),
        erpc:call(node(Writer), rmqcluster_backup_append, append, [Writer, Chunks], patience_ms())
    catch _:Reason ->
        rabbit_amqqueue:exists(amqqueue:get_name(Q)) orelse rmqcluster_backup_writer:deleted(),
        now_ms() < Until orelse rmqcluster_backup:fail("it does not confirm messages: ~0tP", [Reason, 6]),
        rmqcluster_backup:keep_alive(),
        timer:sleep(500),
        on_leader(Q, Chunks, Until)
    end.

%% Writes the chunks, waits until a majority has the whole log, and returns its next offset. This runs on the leader.
append(Writer, Chunks) ->
    %% The state is that of gen_batch_server, whose fourth field is that of osiris_writer.
    Write = fun(Old) -> setelement(5, Old, inside(Chunks, element(5, Old))) end,
    Server = sys:replace_state(Writer, Write, answer_ms()),
    _ = osiris:read_tracking(Writer),  % After any request, the writer tells its replicas of new chunks.
    case osiris_log:tail_info(element(3, element(5, Server))) of
        {Next, empty} -> Next;
        {Next, {_, LastChunk, _}} -> await_commit(Writer, LastChunk, now_ms() + answer_ms()), Next
    end.

await_commit(Writer, Chunk, Until) ->
    map_get(committed_chunk_id, osiris:get_stats(Writer)) >= Chunk orelse begin
        now_ms() < Until orelse error(no_majority),
        timer:sleep(2),
        await_commit(Writer, Chunk, Until)
    end.

%% If writing fails half-way, the files no longer match the old state. So the writer must end, and recover from them.
inside(Chunks, State) when element(1, State) =:= osiris_writer ->
    {Log, Tracking} = {element(3, State), element(4, State)},
    Unwritten = unwritten(Chunks, osiris_log:tail_info(Log)),
    #{epoch := Epoch} = osiris_counters:overview({osiris_writer, element(3, element(2, State))}),
    try lists:foldl(fun(Chunk, Written) -> write_chunk(Chunk, Epoch, Written) end, {Log, Tracking}, Unwritten) of
        {NewLog, NewTracking} -> setelement(3, setelement(4, State, NewTracking), NewLog)
    catch Class:Reason -> exit(self(), kill), erlang:raise(Class, Reason, [])
    end.

%% Leaves out the chunks that an earlier try has written, which shows in a log that ends at one of them, with its time.
unwritten(Chunks, {_, empty}) -> Chunks;
unwritten(Chunks, {Next, {_, _, LastTime}}) ->
    case [Time || {Start, End, Time, _} <- Chunks, Time =:= LastTime, Next =:= Start orelse Next =:= End] of
        [] -> Chunks;
        _ -> [Chunk || {Start, _, _, _} = Chunk <- Chunks, Start >= Next]
    end.

write_chunk({Start, _, SavedTime, Entries} = Chunk, Epoch, {OldLog, OldTracking}) ->
    %% A new segment has to begin with all stored offsets.
    {Log, Tracking} = osiris_log:evaluate_tracking_snapshot(OldLog, OldTracking),
    %% Readers search by time, so it must never fall.
    {Next, Time} = case osiris_log:tail_info(Log) of
        {Offset, empty} -> {Offset, SavedTime};
        {Offset, {_, _, LastTime}} -> {Offset, max(SavedTime, LastTime)}
    end,
    case Next < Start of
        true -> write_chunk(Chunk, Epoch, {osiris_log:accept_chunk(filler(Next, Start, Time, Epoch), Log), Tracking});
        false -> {osiris_log:write(Entries, user_chunk(), Time, <<>>, Log), Tracking}
    end.

%% Returns a chunk with one empty entry, which takes as many of the offsets from Next until Start as a chunk can.
filler(Next, Start, Time, Epoch) ->
    Count = min(Start - Next, 16#7fffffff),
    Data = <<0:32>>,
    <<5:4, 0:4, (tracking_chunk()), 1:16, Count:32, Time:64/signed, Epoch:64, Next:64, (erlang:crc32(Data)):32,
        (byte_size(Data)):32, 0:32, 0, 0:24, Data/binary>>.

now_ms() -> erlang:monotonic_time(millisecond).
