%% Finds this broker's Ra servers, such as the replicas of quorum queues, and reads what Ra's tables say about them.
-module(rmqcluster_ra).
-export([name/1, uid/1, directory/1, running/0, membership/1, counter/3, save_names/2, inside/3, await_applied/2]).
-export([applied_term/1, machine_version/1, creation/1]).

%% Returns the name of a quorum queue's Raft group, under which each of its replicas is registered.
name(Queue) ->
    {RaName, _} = amqqueue:get_pid(Queue),
    RaName.

%% Returns the id of this broker's replica, or `undefined` if it has none. A replica that is made anew has another id.
uid(RaName) -> ra_directory:uid_of(quorum_queues, RaName).

%% Returns the directory with the files of the replica that has this id.
directory(UId) -> ra_env:server_data_dir(quorum_queues, UId).

%% Returns {RaName, RaftState, Membership} for each server that runs. One that was killed leaves its row in the table.
running() ->
    [{element(1, Row), element(2, Row), membership_in(Row)}
        || Row <- ets:tab2list(ra_state), is_pid(whereis(element(1, Row)))].

%% Returns `voter`, `promotable`, `non_voter` or `unknown`.
membership(RaName) ->
    case ets:lookup(ra_state, RaName) of
        [Row] -> membership_in(Row);
        [] -> unknown
    end.

%% Older releases have only voters, and no such column.
membership_in(Row) when tuple_size(Row) < 3 -> unknown;
membership_in(Row) -> element(3, Row).

%% Returns one of a server's counters, which remain after it has stopped. RabbitMQ 3.10 has none of these.
counter(RaName, Counter, IfUnknown) ->
    case catch ra:key_metrics({RaName, node()}) of
        #{Counter := Value} -> Value;
        _ -> IfUnknown
    end.

%% Returns what Fun makes of the Ra server's role, its state, and the queue of commands that it has not logged yet.
%% Fun runs in the server's process, so the state is not copied. The result comes back as an exception, which also makes
%% sure that `replace_state` replaces nothing.
inside(Server, TimeoutMs, Fun) ->
    Look = fun({Role, Data}) -> throw({result, Fun(Role, element(3, Data), element(8, Data))}) end,
    try sys:replace_state(Server, Look, TimeoutMs)
    catch error:{callback_failed, _, {throw, {result, Result}}} -> Result
    end.

%% These two read the state that `inside` gives. The term of the last applied entry is null if it needs the disk.
applied_term(#{last_applied := Applied, log := Log}) ->
    case ra_log:last_index_term(Log) of
        {Applied, Term} -> Term;
        _ -> maps:get(Applied, element(3, ra_log:partial_read([Applied], Log, fun(_, Term, _) -> Term end)), null)
    end.

machine_version(Server) -> map_get(effective_machine_version, ra_server:overview(Server)).

%% Returns {MachineVersion, Config} with which the replica of a quorum queue that has this id has begun, or `unknown`.
creation(UId) ->
    case ra_log:read_config(directory(UId)) of
        {ok, #{initial_machine_version := Version, machine := {module, rabbit_fifo, Config}}} -> {Version, Config};
        _ -> unknown
    end.

%% Waits until a quorum queue's leader has applied the messages that have reached it, and fails if it does not answer.
%% They wait in a line of low priority, which other commands overtake. So a command without effect joins that line.
await_applied(Leader, TimeoutMs) ->
    {_, Monitor} = spawn_monitor(fun() ->
        monitor(process, Leader),
        ok = ra:pipeline_command(Leader, rabbit_fifo:make_purge_nodes([]), 1, low),
        receive
            {'$gen_cast', {queue_event, _, {_, {Outcome, _}}}} -> exit(Outcome);
            {'DOWN', _, _, _, _} -> exit(gone)
        after TimeoutMs -> exit(timeout)
        end
    end),
    applied = receive {'DOWN', Monitor, _, _, Reason} -> Reason end,
    ok.

%% Has these members write the names of their replicas to disk, and fails if one does not.
%% Ra saves a new replica's name only after a while. One whose member dies before that starts again empty, although it
%% has confirmed messages.
save_names(Nodes, TimeoutMs) ->
    #{names := #{directory_rev := Table}} = ra_system:fetch(quorum_queues),
    lists:foreach(fun(Reply) -> {ok, ok} = Reply end, erpc:multicall(Nodes, dets, sync, [Table], TimeoutMs)).
