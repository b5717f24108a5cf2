%% Reads a stream's entries from its leader's files, as they are stored, up to the last chunk that it had at the start.
%% Like any reader, it gets only what is committed, and skips what the stream's retention removes meanwhile.
-module(rmqcluster_backup_stream).
-export([read/2, writer/1]).
-import(rmqcluster_backup, [batch_bytes/0, batch_messages/0]).

%% Sends the entries from the offset `after` on. `cut` is null unless this continues a read that has broken off.
%% If another member leads the stream, it only returns that member.
read(Q, #{<<"after">> := Start, <<"cut">> := GivenCut}) ->
    case writer(Q) of
        Writer when node(Writer) =:= node() ->
            #{last_chunk_id := LastChunk} = osiris:get_stats(Writer),
            Cut = min(LastChunk, GivenCut),  % In Erlang's order of terms, every number is less than null.
            erase(awaited_chunk),
            {ok, Log} = osiris:init_reader(Writer, Start, {{rmqcluster_backup, self()}, []}),
            Batch = #{cut => Cut, 'after' => Start, messages => 0, bytes => 0, records => []},
            try chunks(Log, Writer, Batch) after osiris_counters:delete({rmqcluster_backup, self()}) end,
            #{cut => Cut, dead_letters => false, unlisted => 0};
        Writer -> #{leader => node(Writer)}
    end.

writer(Q) ->
    case rabbit_stream_coordinator:writer_pid(map_get(name, amqqueue:get_type_state(Q))) of
        {ok, Writer} -> Writer;
        _ -> rmqcluster_backup:fail("it has no leader", [])
    end.

chunks(Log, Writer, #{cut := Cut} = Batch) ->
    Offset = osiris_log:next_offset(Log),
    case Offset > Cut orelse osiris_log:chunk_iterator(Log, 64) of
        true -> osiris_log:close(Log), send(Batch);
        {ok, _, Iterator, Next} -> chunks(Next, Writer, entries(osiris_log:iterator_next(Iterator), Batch));
        {end_of_stream, Next} ->
            osiris_log:next_offset(Next) =:= Offset andalso await_chunk(Offset, Writer, Next),
            chunks(Next, Writer, Batch)
    end.

%% Waits until the chunk at this offset is committed. One that is committed, and still cannot be read, ends the read.
await_chunk(Offset, Writer, Log) ->
    case put(awaited_chunk, Offset) of
        Offset -> osiris_log:close(Log), rmqcluster_backup:fail("its files cannot be read", []);
        _ ->
            Shortfall = fun() -> Offset - map_get(committed_chunk_id, osiris:get_stats(Writer)) end,
            rmqcluster_backup:await(Shortfall, <<"its newest messages have no majority">>)
    end.

entries(end_of_chunk, Batch) -> Batch;
entries({{Offset, _}, Iterator}, #{'after' := Start} = Batch) when Offset < Start ->
    entries(osiris_log:iterator_next(Iterator), Batch);
entries({{Offset, Entry}, Iterator}, #{messages := Messages, bytes := Bytes, records := Records} = Batch) ->
    {Count, Added} = rmqcluster_backup_records:of_entry(Entry),
    Grown = Batch#{'after' := Offset + Count, messages := Messages + Count, bytes := Bytes + iolist_size(Added),
        records := [Records, Added]},
    IsFull = map_get(messages, Grown) >= batch_messages() orelse map_get(bytes, Grown) >= batch_bytes(),
    entries(osiris_log:iterator_next(Iterator), case IsFull of true -> send(Grown); false -> Grown end).

send(#{records := Records} = Batch) ->
    rmqcluster_backup:send_batch(maps:with([messages, 'after', cut], Batch), Records),
    Batch#{messages := 0, bytes := 0, records := []}.
