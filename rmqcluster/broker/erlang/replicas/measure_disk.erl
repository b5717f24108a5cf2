%% Returns this node's free disk space and its limit, and [VHost, Name, Bytes] for each of its replicas. The output of
%% `df` and the kernel's boot id (`machine`) show which members share a disk. `logs` has [VHost, Name, Before,
%% Last] for each running replica: the index or offset before its first entry, and the last one that it has written.
%% Those come from counters, because a replica that receives a copy may be too busy to answer.
fun() ->
    %% Returns the size of a file, or of all files below a directory.
    Size = fun Size(Path) -> case prim_file:read_link_info(Path) of
        {ok, Info} when element(3, Info) =:= directory -> case prim_file:list_dir(Path) of
            {ok, Names} -> lists:sum([Size(filename:join(Path, Name)) || Name <- Names]);
            {error, enoent} -> 0 end;
        {ok, Info} -> element(2, Info);
        {error, enoent} -> 0 end end,

    Directory = fun(Queue) -> case amqqueue:get_type(Queue) of
        rabbit_quorum_queue ->
            <<_/binary>> = Id = ra_directory:uid_of(quorum_queues, element(1, amqqueue:get_pid(Queue))),
            ra_env:server_data_dir(quorum_queues, Id);
        rabbit_stream_queue -> osiris_log:directory(maps:with([name], amqqueue:get_type_state(Queue))) end end,

    %% Returns the size of a queue's replica. It fails if the queue has none here.
    Measure = fun(Queue) ->
        Path = Directory(Queue), {ok, [_ | _]} = prim_file:list_dir(Path), Size(filename:join(Path, ".")) end,

    Queues = [Queue || Queue <- rabbit_amqqueue:list(), amqqueue:get_type(Queue) =/= rabbit_classic_queue],
    Replicas = [[VHost, Name, Bytes]
        || Queue <- Queues, {resource, VHost, _, Name} <- [amqqueue:get_name(Queue)],
        Bytes <- [catch Measure(Queue)], is_integer(Bytes)],

    StreamCounters = try osiris_counters:overview() catch error:_ -> #{} end,
    LogRange = fun
        ({RaName, _}, Resource) ->
            {Snapshot, Last} = case catch ra:key_metrics({RaName, node()}) of
                #{snapshot_index := Index, last_written_index := Written} -> {Index, Written};
                _ -> [{_, _, Index, _, _, Written, _}] = ets:lookup(ra_metrics, Resource), {Index, Written} end,
            %% From RabbitMQ 4.3 on, a log also keeps the waiting messages that are older than its snapshot.
            case catch ets:lookup(ra_log_snapshot_state, ra_directory:uid_of(quorum_queues, RaName)) of
                [{_, _, Oldest, _}] -> [Oldest - 1, Last];
                _ -> [Snapshot, Last] end;
        (_, Resource) ->
            %% A counter may outlive its process, so a replica can have one for each role.
            {Last, First} = lists:max([{Offset, FirstOffset} || Role <- [osiris_writer, osiris_replica],
                #{offset := Offset, first_offset := FirstOffset} <- [maps:get({Role, Resource}, StreamCounters, #{})]]),
            [First - 1, Last] end,

    Logs = [[VHost, Name, Before, Last]
        || Queue <- Queues, {resource, VHost, _, Name} = Resource <- [amqqueue:get_name(Queue)],
        [Before, Last] <- [catch LogRange(amqqueue:get_pid(Queue), Resource)], is_integer(Before), is_integer(Last)],

    %% Returns the ASCII part of what `df` prints for the directory of the quorum queues.
    Df = fun() ->
        Port = open_port({spawn_executable, os:find_executable("df")},
            [{args, ["-kP", ra_env:data_dir()]}, binary, eof]),
        Read = fun Read() ->
            receive {Port, {data, Part}} -> [Part | Read()]; {Port, eof} -> [] after 5000 -> [] end end,
        <<<<Byte>> || <<Byte>> <= iolist_to_binary(Read()), Byte < 128>> end,

    Text = fun(Get) -> case catch Get() of Output when is_binary(Output) -> Output; _ -> <<>> end end,
    Number = fun(Get) -> case catch Get() of Value when is_integer(Value) -> Value; _ -> null end end,

    #{replicas => Replicas, logs => Logs, df => Text(Df), free => Number(fun rabbit_disk_monitor:get_disk_free/0),
      limit => Number(fun rabbit_disk_monitor:get_disk_free_limit/0),
      machine => Text(fun() -> element(2, file:read_file("/proc/sys/kernel/random/boot_id")) end)}
end.
