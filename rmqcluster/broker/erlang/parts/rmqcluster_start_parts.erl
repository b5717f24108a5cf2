%% Starts the parts of this broker that rmqcluster_down_parts.erl has found stopped.
-module(rmqcluster_start_parts).
-export([start/1]).

watch_ms() -> 600000.
files_of_a_replica() -> 8.

%% Each of Parts is [Kind, VHost, Name]. It does not wait; the next inspection shows the result.
%% Each part starts in a process of its own, because loading its data may take longer than any deadline.
start(Parts) ->
    rmqcluster_metadata:serves() orelse error(booting_or_drained),
    _ = [spawn(fun() -> start(Kind, VHost, Name) end) || [Kind, VHost, Name] <- Parts],
    ok.

start(<<"vhost">>, VHost, _) -> rabbit_vhost_sup_sup:start_vhost(VHost);
start(<<"listener">>, _, Port) ->
    [supervisor:restart_child(Sup, Id) || {_, Sup} <- rmqcluster_down_parts:listener_supervisors(),
        {Id, undefined, _, [tcp_listener_sup]} <- supervisor:which_children(Sup),
        lists:suffix(":" ++ binary_to_list(Port), atom_to_list(Id))];
start(<<"shovels">>, _, _) ->
    %% This supervisor starts the shovels that no other member runs.
    supervisor:restart_child(rabbit_shovel_sup, rabbit_shovel_dyn_worker_sup_sup);
start(<<"federation">>, _, _) ->
    Started = [Id || Sup <- rmqcluster_down_parts:federation_supervisors(), Id <- [x_links, q_links],
        {ok, _} <- [supervisor:restart_child(Sup, Id)]],
    lists:foreach(fun start_links/1, Started);
start(<<"coordinator">>, _, _) -> rmqcluster_start_coordinator:start();
start(<<"replica">>, VHost, Name) -> start_replica(rmqcluster_ra:name(rmqcluster_queue_records:fetch(VHost, Name))).

%% RabbitMQ skips what is not federated, and what has its links on another member.
start_links(x_links) -> [catch rabbit_federation_exchange:create(none, Exchange) || Exchange <- rabbit_exchange:list()];
start_links(q_links) -> [catch rabbit_federation_queue:startup(Queue) || Queue <- rmqcluster_queue_records:up()].

%% Restarts a replica, and notes a crash. One that comes back without entries that it had committed is disabled, and
%% counts as crashed too.
start_replica(RaName) ->
    UId = rmqcluster_ra:uid(RaName),
    rmqcluster_repair_notes:forget_crash(RaName, UId),
    Committed = lists:min([rmqcluster_ra:counter(RaName, Index, 0) || Index <- [last_written_index, last_applied]]),
    HasCrashed = case ra:restart_server(quorum_queues, {RaName, node()}) of
        ok ->
            case runs_with_shorter_log(RaName, Committed) of
                true -> disable(RaName, UId), true;
                false -> crashes(RaName)
            end;
        {error, {already_started, _}} -> crashes(RaName);
        {error, Error} ->
            not lists:member(Error, [system_not_started, eacces, eio, emfile, enfile, enomem, enospc, edquot])
    end,
    %% RabbitMQ 3.10 lacks `rabbit:data_dir/0`, and could not rebuild the replica either.
    HasCrashed andalso erlang:function_exported(rabbit, data_dir, 0) andalso could_work()
        andalso rmqcluster_repair_notes:note_crash(RaName, UId).

%% Another crash resets the counters too, so a shorter log counts only if the replica still runs.
runs_with_shorter_log(RaName, Committed) ->
    Pid = whereis(RaName),
    rmqcluster_ra:counter(RaName, last_index, Committed) < Committed andalso is_pid(Pid) andalso is_process_alive(Pid).

%% Stops a replica for good. With an empty `config` file it cannot be started, and the check before the next boot finds
%% the member damaged.
disable(RaName, UId) ->
    ok = ra:stop_server(quorum_queues, {RaName, node()}),
    Config = filename:join(rmqcluster_ra:directory(UId), "config"),
    _ = file:copy(Config, filename:join(rmqcluster_ra:directory(UId), "config.log-was-shortened")),
    file:write_file(Config, <<>>, [raw, sync]).

%% Tells whether the replica crashes while it is watched.
crashes(RaName) ->
    Monitor = monitor(process, RaName),
    receive
        {'DOWN', Monitor, _, _, {shutdown, _}} -> false;
        {'DOWN', Monitor, _, _, Reason} -> not lists:member(Reason, [normal, shutdown])
    after watch_ms() -> false
    end.

%% Tells whether a sound replica could work here: files can be written, Ra's writers run, and processes are left. Ra
%% does not pass on why a start failed, so a replica is blamed for a crash only if this check passes. The supervisor's
%% disk probe would not do: it needs neither free space nor any of the broker's file descriptors.
could_work() ->
    Probes = [filename:join(rabbit:data_dir(), lists:concat(["rmqcluster-probe", erlang:unique_integer()]))
        || _ <- lists:seq(1, files_of_a_replica())],
    Written = lists:usort([file:write_file(Probe, <<"probe">>, [raw, sync]) || Probe <- Probes]),
    lists:foreach(fun file:delete/1, Probes),
    Written =:= [ok] andalso is_pid(whereis(ra_log_wal)) andalso is_pid(whereis(ra_log_segment_writer))
        andalso erlang:system_info(process_count) < 0.9 * erlang:system_info(process_limit).
