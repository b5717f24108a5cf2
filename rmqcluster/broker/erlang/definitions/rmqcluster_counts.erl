%% Counts what queues hold, as the fields of `CountedMessages` (discards.py). The queues are asked directly: the
%% statistics lag, and RabbitMQ's own functions report a quorum queue without a leader as empty.
-module(rmqcluster_counts).
-export([count_messages/2, confirmed_overview/2, local_stream/1]).

index_entry_bytes() -> 29.

%% Returns the counts for each [VHost, Name] in Queues, or null for one that does not answer in time.
%% All of them are asked at once.
count_messages(Queues, TimeoutMs) ->
    Until = erlang:monotonic_time(millisecond) + TimeoutMs,
    Workers = [spawn_monitor(fun() -> exit({counted, catch count(rabbit_misc:r(VHost, queue, Name), TimeoutMs)}) end)
        || [VHost, Name] <- Queues],
    [await(Worker, Until) || Worker <- Workers].

await({Worker, Monitor}, Until) ->
    receive
        {'DOWN', Monitor, process, _, {counted, #{} = Counts}} -> Counts;
        {'DOWN', Monitor, process, _, _} -> null
    after max(0, Until - erlang:monotonic_time(millisecond)) ->
        demonitor(Monitor, [flush]),
        exit(Worker, kill),
        null
    end.

count(Name, TimeoutMs) ->
    case rabbit_amqqueue:lookup(Name) of
        {ok, Queue} ->
            Counts = count(amqqueue:get_type(Queue), Queue, TimeoutMs),
            true = lists:all(fun erlang:is_integer/1, maps:values(Counts)),
            Counts;
        {error, not_found} ->
            %% Mnesia hides a queue whose member is down, so only a queue without a durable record either is gone.
            not_found = rabbit_amqqueue:not_found_or_absent_dirty(Name),
            #{messages => 0}
    end.

count(rabbit_classic_queue, Queue, _) ->
    [{messages, All}, {messages_ready, Ready}, {message_bytes_ready, Bytes}, {consumers, Consumers}] =
        rabbit_amqqueue:info(Queue, [messages, messages_ready, message_bytes_ready, consumers]),
    #{messages => All, ready => Ready, limited => Ready, size_bytes => Bytes, consumers => Consumers};
count(rabbit_quorum_queue, Queue, TimeoutMs) ->
    #{num_messages := All, num_ready_messages := Ready, num_checked_out := Held, num_consumers := Consumers,
      enqueue_message_bytes := Bytes} = Overview = confirmed_overview(Queue, TimeoutMs),
    DeadLetters = sum([num_discarded, num_discard_checked_out], Overview),
    Delayed = sum([num_delayed_messages], Overview),
    #{messages => All, limited => Ready + Delayed + DeadLetters, consumers => Consumers, dead_letters => DeadLetters,
      ready => Ready, size_bytes => Bytes + sum([discard_message_bytes, discard_checkout_message_bytes], Overview),
      delivered => Held + Delayed + maps:get(num_ready_messages_return, Overview, Ready)};
count(rabbit_stream_queue, Queue, TimeoutMs) ->
    Writer = node(amqqueue:get_pid(Queue)),
    [{_, Counts}] = rmqcluster_code:on_nodes([Writer], rmqcluster_counts, local_stream, [Queue], TimeoutMs),
    Counts.

%% Returns a quorum queue's overview, once a majority has confirmed its leader, and that has applied its log.
%% Ra passes the request to the queue's own machine version. `rabbit_fifo` itself fails on the state of an earlier one.
confirmed_overview(Queue, TimeoutMs) ->
    {ok, _, Leader} = ra:consistent_query(amqqueue:get_pid(Queue), {erlang, is_tuple, []}, TimeoutMs),
    case erlang:function_exported(ra, member_overview, 2) of
        true -> {ok, #{machine := Overview}, _} = ra:member_overview(Leader, TimeoutMs), Overview;
        false -> {ok, {_, Overview}, _} = ra:local_query(Leader, {rabbit_fifo, overview, []}, TimeoutMs), Overview
    end.

sum(Keys, Overview) -> lists:sum(maps:values(maps:with(Keys, Overview))).

%% Counts a stream whose writer is on this node. A segment's files are named after the offset of its first message.
local_stream(Queue) ->
    #{offset := Last} = osiris_counters:overview({osiris_writer, amqqueue:get_name(Queue)}),
    Directory = unicode:characters_to_list(osiris_log:directory(maps:with([name], amqqueue:get_type_state(Queue)))),
    Segments = [filename:join(Directory, File) || File <- lists:sort(filelib:wildcard("*.segment", Directory))],
    Offsets = [list_to_integer(filename:basename(Segment, ".segment")) || Segment <- Segments],
    #{messages => Last + 1 - hd(Offsets), limited => lists:last(Offsets) - hd(Offsets),
      size_bytes => lists:sum(lists:map(fun filelib:file_size/1, Segments)), age_seconds => age_seconds(Segments)}.

%% Returns the time since the oldest full segment got its last chunk. Its index has an entry for each chunk.
age_seconds([_]) -> 0;
age_seconds([Oldest | _]) ->
    {ok, Index} = file:open(filename:rootname(Oldest) ++ ".index", [read, raw, binary]),
    {ok, _} = file:position(Index, {eof, -index_entry_bytes()}),
    {ok, <<_:64, WrittenAt:64/signed, _/binary>>} = file:read(Index, index_entry_bytes()),
    ok = file:close(Index),
    (erlang:system_time(millisecond) - WrittenAt) div 1000.
