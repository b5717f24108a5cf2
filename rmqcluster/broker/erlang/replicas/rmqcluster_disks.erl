%% Measures this broker's disk, and the files and logs of its replicas.
-module(rmqcluster_disks).
-export([measure/0]).

df_ms() -> 5000.

%% Returns the free disk space and its limit, and [VHost, Name, Bytes] for each replica. The output of `df` and the
%% kernel's boot id (`machine`) show which members share a disk. `logs` has [VHost, Name, Before, Last] for each running
%% replica: the index or offset before its first entry, and the last one that it has written.
measure() ->
    Queues = [Queue || Queue <- rmqcluster_queue_records:up(), amqqueue:get_type(Queue) =/= rabbit_classic_queue],
    Replicas = [rmqcluster_queue_records:names(Queue) ++ [Bytes]
        || Queue <- Queues, Bytes <- [catch replica_bytes(Queue)], is_integer(Bytes)],
    StreamCounters = try osiris_counters:overview() catch error:_ -> #{} end,
    Logs = [rmqcluster_queue_records:names(Queue) ++ [Before, Last] || Queue <- Queues,
        [Before, Last] <- [catch log_range(amqqueue:get_pid(Queue), amqqueue:get_name(Queue), StreamCounters)],
        is_integer(Before), is_integer(Last)],
    #{disk_free := Free, disk_limit := Limit} = rmqcluster_limits:gauges(),
    #{replicas => Replicas, logs => Logs, df => try df() catch _:_ -> <<>> end, free => Free, limit => Limit,
      replay_bytes => rmqcluster_limits:replay_bytes(node(), infinity),
      machine => case file:read_file("/proc/sys/kernel/random/boot_id") of {ok, Id} -> Id; _ -> <<>> end}.

%% Returns the size of a queue's replica. It fails if the queue has none here.
replica_bytes(Queue) ->
    Path = directory(amqqueue:get_type(Queue), Queue),
    {ok, [_ | _]} = prim_file:list_dir(Path),
    bytes(filename:join(Path, ".")).

directory(rabbit_quorum_queue, Queue) ->
    <<_/binary>> = UId = rmqcluster_ra:uid(rmqcluster_ra:name(Queue)),
    rmqcluster_ra:directory(UId);
directory(rabbit_stream_queue, Queue) -> osiris_log:directory(maps:with([name], amqqueue:get_type_state(Queue))).

%% Returns the size of a file, or of all files below a directory.
bytes(Path) ->
    case prim_file:read_link_info(Path) of
        {ok, Info} when element(3, Info) =:= directory ->
            case prim_file:list_dir(Path) of
                {ok, Names} -> lists:sum([bytes(filename:join(Path, Name)) || Name <- Names]);
                {error, enoent} -> 0
            end;
        {ok, Info} -> element(2, Info);
        {error, enoent} -> 0
    end.

%% These come from counters, because a replica that receives a copy may be too busy to answer.
log_range({RaName, _}, Resource, _) ->
    {Snapshot, Last} = case catch ra:key_metrics({RaName, node()}) of
        #{snapshot_index := Index, last_written_index := Written} -> {Index, Written};
        _ -> [{_, _, Index, _, _, Written, _}] = ets:lookup(ra_metrics, Resource), {Index, Written}
    end,
    %% From RabbitMQ 4.3 on, a log also keeps the waiting messages that are older than its snapshot.
    case catch ets:lookup(ra_log_snapshot_state, rmqcluster_ra:uid(RaName)) of
        [{_, _, Oldest, _}] -> [Oldest - 1, Last];
        _ -> [Snapshot, Last]
    end;
log_range(_, Resource, StreamCounters) ->
    %% A counter may outlive its process, so a replica can have one for each role.
    {Last, First} = lists:max([{Offset, FirstOffset} || Role <- [osiris_writer, osiris_replica],
        #{offset := Offset, first_offset := FirstOffset} <- [maps:get({Role, Resource}, StreamCounters, #{})]]),
    [First - 1, Last].

%% Returns the ASCII part of what `df` prints for the directory of the quorum queues.
df() ->
    Port = open_port({spawn_executable, os:find_executable("df")}, [{args, ["-kP", ra_env:data_dir()]}, binary, eof]),
    <<<<Byte>> || <<Byte>> <= iolist_to_binary(output(Port)), Byte < 128>>.

output(Port) ->
    receive
        {Port, {data, Part}} -> [Part | output(Port)];
        {Port, eof} -> []
    after df_ms() -> []
    end.
