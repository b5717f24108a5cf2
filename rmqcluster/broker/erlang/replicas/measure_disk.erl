%% This node's free disk space, and the bytes of each of its replicas.
fun() ->
    Size = fun Size(Path) -> case prim_file:read_link_info(Path) of
        {ok, Info} when element(3, Info) =:= directory -> case prim_file:list_dir(Path) of
            {ok, Names} -> lists:sum([Size(filename:join(Path, Name)) || Name <- Names]);
            {error, enoent} -> 0 end;
        {ok, Info} -> element(2, Info);
        {error, enoent} -> 0 end end,

    Directory = fun(Q) -> case amqqueue:get_type(Q) of
        rabbit_quorum_queue ->
            <<_/binary>> = Id = ra_directory:uid_of(quorum_queues, element(1, amqqueue:get_pid(Q))),
            ra_env:server_data_dir(quorum_queues, Id);
        rabbit_stream_queue -> osiris_log:directory(maps:with([name], amqqueue:get_type_state(Q))) end end,

    Measure = fun(Q) ->
        Path = Directory(Q), {ok, [_ | _]} = prim_file:list_dir(Path), Size(filename:join(Path, ".")) end,

    Replicas = [[VHost, Name, Bytes]
        || Q <- rabbit_amqqueue:list(), {resource, VHost, _, Name} <- [amqqueue:get_name(Q)],
        Bytes <- [catch Measure(Q)], is_integer(Bytes)],

    Df = fun() ->
        Port = open_port({spawn_executable, os:find_executable("df")},
            [{args, ["-kP", ra_env:data_dir()]}, binary, eof]),
        Read = fun Read() ->
            receive {Port, {data, Part}} -> [Part | Read()]; {Port, eof} -> [] after 5000 -> [] end end,
        <<<<Byte>> || <<Byte>> <= iolist_to_binary(Read()), Byte < 128>> end,

    Text = fun(Get) -> case catch Get() of Said when is_binary(Said) -> Said; _ -> <<>> end end,
    Number = fun(Get) -> case catch Get() of N when is_integer(N) -> N; _ -> null end end,

    #{replicas => Replicas, df => Text(Df), free => Number(fun rabbit_disk_monitor:get_disk_free/0),
      limit => Number(fun rabbit_disk_monitor:get_disk_free_limit/0),
      machine => Text(fun() -> element(2, file:read_file("/proc/sys/kernel/random/boot_id")) end)}
end.
