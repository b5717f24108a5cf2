%% Returns this node's free disk space and its limit, and [VHost, Name, Bytes] for each of its replicas. The output of
%% `df` and the kernel's boot id (`machine`) show which members share a disk.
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

    Replicas = [[VHost, Name, Bytes]
        || Queue <- rabbit_amqqueue:list(), {resource, VHost, _, Name} <- [amqqueue:get_name(Queue)],
        Bytes <- [catch Measure(Queue)], is_integer(Bytes)],

    %% Returns the ASCII part of what `df` prints for the directory of the quorum queues.
    Df = fun() ->
        Port = open_port({spawn_executable, os:find_executable("df")},
            [{args, ["-kP", ra_env:data_dir()]}, binary, eof]),
        Read = fun Read() ->
            receive {Port, {data, Part}} -> [Part | Read()]; {Port, eof} -> [] after 5000 -> [] end end,
        <<<<Byte>> || <<Byte>> <= iolist_to_binary(Read()), Byte < 128>> end,

    Text = fun(Get) -> case catch Get() of Output when is_binary(Output) -> Output; _ -> <<>> end end,
    Number = fun(Get) -> case catch Get() of Value when is_integer(Value) -> Value; _ -> null end end,

    #{replicas => Replicas, df => Text(Df), free => Number(fun rabbit_disk_monitor:get_disk_free/0),
      limit => Number(fun rabbit_disk_monitor:get_disk_free_limit/0),
      machine => Text(fun() -> element(2, file:read_file("/proc/sys/kernel/random/boot_id")) end)}
end.
