%% The part of the meter that reports what is left of this broker's disk, memory, file descriptors and processes, and
%% which queues take them.
%%
%% Quorum queues share one write-ahead log. Until that is full and flushed, a queue's entries are in the log and in
%% memory, and not in the queue's own files. Such entries are called "unflushed" here, and those that the flush will
%% keep are "live". To "weigh" means to measure a size in bytes.
-module(rmqcluster_meter_room).
-export([read/2, disk_bytes/2]).
-import(rmqcluster_meter_tools, [now_ms/0, attempt/1, text/1, largest/3, setting/2, query_replica/2]).

entries_weighed_max() -> 4000.  % in one reading, of all queues together
live_bytes_min() -> 262144.  % a replica with fewer unflushed bytes is not asked how many are live
entry_overhead_bytes() -> 400.
baseline_ms() -> 300000.  % how often the queues' sizes are kept, to measure their growth against

%% Returns {Reading, NextState}. With WeighsQueues it also measures the files of every queue, which is the costly part.
read(WeighsQueues, Before) ->
    Unflushed = unflushed(maps:get(unflushed, Before, #{})),
    Sum = fun(Key) -> lists:sum([map_get(Key, Replica) || Replica <- maps:values(Unflushed)]) end,
    System = ra_system:fetch(quorum_queues),
    LogBytes = attempt(fun() -> log_bytes(System) end),
    Room = (rmqcluster_limits:gauges())#{
             log_bytes => LogBytes, log_limit => log_limit(System, LogBytes, Sum(entries)),
             unflushed_memory => Sum(memory), live_bytes => Sum(live),
             bounded_streams => bounded_streams(),
             version => list_to_binary(rabbit_misc:version()),
             descriptors => descriptors(),
             processes => [erlang:system_info(process_count), erlang:system_info(process_limit)],
             queue_count => max(ets:info(ra_state, size), ets:info(queue_coarse_metrics, size))},
    State = #{unflushed => Unflushed},
    case WeighsQueues of
        true ->
            {Footprints, Baselines} = footprints(State, maps:get(baselines, Before, [])),
            {Room#{footprints => Footprints}, State#{baselines => Baselines}};
        false -> {Room, State}
    end.

%% Returns the result of Read as an integer, or null if it fails or is no number.
%% Returns [Used, Limit] for file descriptors, or null if they cannot be counted. Each socket is also one of Erlang's
%% ports, which have a limit of their own. If that is closer, it is returned instead.
descriptors() ->
    Limit = proplists:get_value(max_fds, lists:flatten(erlang:system_info(check_io))),
    [Ports, PortLimit] = [erlang:system_info(port_count), erlang:system_info(port_limit)],
    case prim_file:list_dir("/proc/self/fd") of
        {ok, Open} when length(Open) / Limit < Ports / PortLimit -> [Ports, PortLimit];
        {ok, Open} -> [length(Open), Limit];
        {error, emfile} -> [Limit, Limit];
        {error, _} -> null
    end.

%% Returns the size of the write-ahead log's files.
log_bytes(#{data_dir := Default} = System) ->
    Directory = maps:get(wal_data_dir, System, Default),
    {ok, Names} = prim_file:list_dir(Directory),
    lists:sum([size_of(filename:join(Directory, Name)) || Name <- Names, lists:suffix(".wal", Name)]).

%% Returns the size at which the log will be flushed. With small messages, it reaches its limit of entries first.
log_limit(#{wal_max_size_bytes := Limit, wal_max_entries := MaxEntries}, Bytes, Entries)
        when is_integer(MaxEntries), is_integer(Bytes), Entries > 0 ->
    min(Limit, Bytes * MaxEntries div Entries);
log_limit(#{wal_max_size_bytes := Limit}, _, _) -> Limit.

%% Returns the size of a file, or of all files below a directory; 0 if it cannot be read.
size_of(Path) ->
    case prim_file:read_link_info(Path) of
        {ok, Info} when element(3, Info) =:= directory ->
            lists:sum([size_of(filename:join(Path, Name)) || {ok, Names} <- [prim_file:list_dir(Path)], Name <- Names]);
        {ok, Info} -> element(2, Info);
        {error, _} -> 0
    end.

%% Returns [Bytes, Ceiling] for each stream here that has a size limit. A stream exceeds that limit by up to a segment.
bounded_streams() ->
    Names = [Name || {Role, {resource, _, _, _} = Name} <- maps:keys(osiris_counters:overview()),
        Role =:= osiris_writer orelse Role =:= osiris_replica],
    [[size_of(stream_directory(Queue)), Limit + segment_bytes(Queue)] || Name <- lists:usort(Names),
        {ok, Queue} <- [rabbit_amqqueue:lookup(Name)], Limit <- [size_limit(Queue)], is_integer(Limit)].

%% Returns a stream's size limit, or null. Unlike in a queue, its policy wins even over a lower argument.
size_limit(Queue) -> lists:last([null | setting(Queue, <<"max-length-bytes">>)]).

%% Returns the size at which a stream begins a new segment. It is fixed when the stream is declared.
segment_bytes(Queue) ->
    Default = application:get_env(osiris, max_segment_size_bytes, 500000000),
    maps:get(max_segment_size_bytes, amqqueue:get_type_state(Queue), Default).

%% Returns the fields of `Segments`, and fails unless this broker has a replica of such a stream. A segment is also
%% full at a number of chunks, so the older ones tell best how large it gets.
segments(Name) ->
    {ok, Queue} = rabbit_amqqueue:lookup(Name),
    rabbit_stream_queue = amqqueue:get_type(Queue),
    Directory = stream_directory(Queue),
    {ok, Files} = prim_file:list_dir(Directory),
    [Newest | Older] = Sizes = [size_of(filename:join(Directory, File))
        || File <- lists:reverse(lists:sort(Files)), lists:suffix(".segment", File)],
    #{count => length(Sizes), total_bytes => lists:sum(Sizes), newest_bytes => Newest, size_limit => size_limit(Queue),
      full_bytes => case Older of [] -> max(Newest, segment_bytes(Queue)); _ -> lists:max(Sizes) end}.

stream_directory(Queue) -> osiris_log:directory(maps:with([name], amqqueue:get_type_state(Queue))).

%% Unflushed entries

%% Returns the number and size of each replica's unflushed entries, by the replica's id. Only the entries since the last
%% reading are weighed, and of many only a random sample. After two seconds, the other replicas keep their last values.
unflushed(Before) ->
    Tables = rmqcluster_meter_tools:grouped(
        [{element(1, Row), element(tuple_size(Row), Row)} || Row <- ets:tab2list(ra_log_open_mem_tables)]),
    Counted = [{Id, ReplicaTables, total(size, ReplicaTables),
        maps:get(Id, Before, #{entries => 0, last => 0, bytes => 0})}
        || {Id, ReplicaTables} <- maps:to_list(Tables)],
    {Unchanged, Changed} =
        lists:partition(fun({_, _, Entries, #{entries := Earlier}}) -> Entries =:= Earlier end, Counted),
    SampleSize = max(3, min(500, entries_weighed_max() div max(1, length(Changed)))),
    Until = now_ms() + 2000,
    Weigh = fun({Id, ReplicaTables, Entries, Earlier}) ->
        case now_ms() < Until andalso attempt(fun() -> weigh(Id, ReplicaTables, Entries, Earlier, SampleSize) end) of
            #{} = Weighed -> {Id, Weighed};
            _ -> {Id, Earlier}
        end
    end,
    Replicas = [{Id, Earlier} || {Id, _, _, Earlier} <- Unchanged] ++ lists:map(Weigh, Changed),
    maps:from_list([Replica || {_, #{entries := Entries}} = Replica <- Replicas, Entries > 0]).

%% Adds up the `size` or the `memory` of these ETS tables.
total(Item, Tables) -> lists:sum([Count || Table <- Tables, Count <- [ets:info(Table, Item)], is_integer(Count)]).

%% Estimates the size of one replica's unflushed entries, how much of that is live, and the memory that they take.
weigh(Id, Tables, Entries, #{entries := EntriesBefore, last := LastBefore, bytes := BytesBefore}, SampleSize) ->
    Server = ra_directory:name_of(quorum_queues, Id),
    #{last_index := Last} = ra:key_metrics({Server, node()}),
    NewEntries = max(0, min(Entries, Last - LastBefore)),
    Offsets = if
        NewEntries =< SampleSize -> lists:seq(1, NewEntries);
        true -> [rand:uniform(NewEntries) || _ <- lists:seq(1, SampleSize)]
    end,
    Sizes = [erlang:external_size(Entry)
        || Offset <- Offsets, Table <- Tables, Entry <- ets:lookup(Table, Last + 1 - Offset)],
    Bytes = NewEntries * lists:sum(Sizes) div max(1, length(Sizes))
        + (Entries - NewEntries) * BytesBefore div max(1, EntriesBefore),
    Live = case Bytes >= live_bytes_min() of
        true -> min(Bytes, live_bytes(query_replica(Server, fun rmqcluster_fifo:overview/1), Last, Bytes div Entries));
        false -> 0
    end,
    #{entries => Entries, last => Last, bytes => Bytes, live => Live,
      memory => Bytes + total(memory, Tables) * erlang:system_info(wordsize)}.

%% Estimates from a quorum queue's overview how many bytes of its log are still needed. From 4.3 on the log is
%% compacted, so only the messages count. Before that, it is kept from its oldest message on.
live_bytes(#{num_messages := 0}, _, _) -> 0;
live_bytes(#{reclaimable_bytes_count := _, num_messages := Messages} = Overview, _, _) ->
    #{enqueue_message_bytes := Ready, checkout_message_bytes := Held} = Overview,
    Ready + Held + Messages * entry_overhead_bytes();
live_bytes(#{smallest_raft_index := Oldest}, Last, EntryBytes) -> (Last + 1 - Oldest) * EntryBytes.

%% Footprints: the disk and memory that each queue takes on this broker

%% Returns a queue's size on this broker's disk, or null.
disk_bytes(Queue, State) -> attempt(fun() -> element(1, footprint(amqqueue:get_type(Queue), Queue, State)) end).

%% Returns {Rows, Baselines}: the queues that are largest here or grow fastest, and the sizes to keep for later calls.
%% Growth is measured against a baseline of up to ten minutes ago. The first call has none, and its Rows are null.
footprints(State, Baselines) ->
    Now = now_ms(),
    Sizes = maps:from_list([{amqqueue:get_name(Queue), Size} || Queue <- rmqcluster_queue_records:up(),
        {_, _} = Size <- [attempt(fun() -> footprint(amqqueue:get_type(Queue), Queue, State) end)]]),
    case Baselines of
        [] -> {null, [{Now, Sizes}]};
        [{NewestAt, _} = Newest | _] ->
            {Since, Earlier} = lists:last(Baselines),
            Rate = fun(Growth) -> Growth * 1000 div max(1, Now - Since) end,
            Rows = [#{vhost => text(VHost), name => text(QueueName), resource => Name,
                      disk_bytes => Disk, memory_bytes => Memory,
                      disk_rate => Rate(Disk - DiskBefore), memory_rate => Rate(Memory - MemoryBefore)}
                || {{resource, VHost, _, QueueName} = Name, {Disk, Memory}} <- maps:to_list(Sizes),
                   {DiskBefore, MemoryBefore} <- [maps:get(Name, Earlier, {0, 0})]],
            Largest = [Row || Key <- [disk_bytes, disk_rate, memory_bytes, memory_rate],
                Row <- largest(3, fun(Candidate) -> map_get(Key, Candidate) end, Rows)],
            NextBaselines = case Now - NewestAt > baseline_ms() of
                true -> [{Now, Sizes}, Newest]; false -> Baselines end,
            {[Row#{segments => attempt(fun() -> segments(Name) end)}
                || #{resource := Name} = Row <- lists:usort(Largest)],
             NextBaselines}
    end.

%% Returns {DiskBytes, MemoryBytes} of a queue on this broker. It fails for a quorum or classic queue that is not here.
footprint(rabbit_quorum_queue, Queue, #{unflushed := Unflushed}) ->
    {Server, _} = amqqueue:get_pid(Queue),
    <<_/binary>> = Id = ra_directory:uid_of(quorum_queues, Server),
    #{live := Live, memory := Memory} = maps:get(Id, Unflushed, #{live => 0, memory => 0}),
    {size_of(ra_env:server_data_dir(quorum_queues, Id)) + Live,
        element(2, process_info(whereis(Server), memory)) + Memory};
footprint(rabbit_stream_queue, Queue, _) -> {size_of(stream_directory(Queue)), 0};
footprint(rabbit_classic_queue, Queue, _) ->
    {memory, Memory} = process_info(amqqueue:get_pid(Queue), memory),
    {resource, VHost, _, QueueName} = Name = amqqueue:get_name(Queue),
    Metrics = ets:lookup_element(queue_metrics, Name, 2),
    <<Hash:128>> = erlang:md5(<<"queue", VHost/binary, QueueName/binary>>),
    FileBytes = size_of(filename:join([rabbit_vhost:msg_store_dir_path(VHost), "queues", integer_to_list(Hash, 36)])),
    %% Large messages are in files that all classic queues of the vhost share, so its own files may show too little.
    {max(FileBytes, proplists:get_value(message_bytes, Metrics, 0)),
        Memory + proplists:get_value(message_bytes_ram, Metrics, 0)}.
