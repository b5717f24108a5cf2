%% Replaces this broker's replica of a quorum queue or a stream with a new one. If that is interrupted, it is completed
%% by the next try, or by the lease holder, which adds missing replicas by itself.
-module(rmqcluster_rebuild).
-export([rebuild/3]).

adding_ms() -> 10000.
stream_seconds() -> 60.
handover_seconds() -> 5.  % for each heir
poll_ms() -> 250.

%% Kind is that of the part. Returns #{kept => Directory | null}, where the old files are, or #{error => Text}.
rebuild(Kind, VHost, Name) ->
    try
        rmqcluster_metadata:serves() orelse error(booting_or_drained),
        #{kept => replace(Kind, VHost, Name)}
    catch _:Reason -> #{error => unicode:characters_to_binary(io_lib:format("~0tP", [Reason, 10]))}
    end.

replace(<<"replica">>, VHost, Name) -> replace_in_queue(VHost, Name);
replace(<<"log">>, VHost, Name) -> step_down(VHost, Name), replace_in_queue(VHost, Name);
replace(<<"stream">>, VHost, Name) -> replace_in_stream(VHost, Name).

%% Hands the lead to another replica, which spares the clients the wait for an election.
step_down(VHost, Name) ->
    Queue = rmqcluster_queue_records:fetch(VHost, Name),
    RaName = rmqcluster_ra:name(Queue),
    Heirs = rmqcluster_queue_records:replica_nodes(Queue) -- [node()],
    lists:any(fun(Heir) -> (catch hand_over(RaName, Heir)) =:= true end, Heirs) orelse error(leader_not_moved).

hand_over(RaName, Heir) ->
    IsLedElsewhere = fun() ->
        case ra:members({RaName, Heir}) of
            {ok, _, {_, Node}} when Node =/= node() -> true;
            _ -> _ = (catch ra:transfer_leadership({RaName, node()}, {RaName, Heir})), false
        end
    end,
    await(IsLedElsewhere, erlang:monotonic_time(second) + handover_seconds(), leader_not_moved).

%% The queue needs at least two other replicas, and the files move only after those have committed the removal. The new
%% replica has another id, and no vote until it has caught up.
replace_in_queue(VHost, Name) ->
    erlang:function_exported(rabbit_quorum_queue, add_member, 5) orelse error(needs_non_voters),
    rabbit_feature_flags:get_state(quorum_queue_non_voters) =/= disabled orelse error(needs_non_voters),
    Queue = rmqcluster_queue_records:fetch(VHost, Name),
    RaName = rmqcluster_ra:name(Queue),
    [_, _ | _] = Others = [{RaName, Node} || Node <- rmqcluster_queue_records:replica_nodes(Queue) -- [node()]],
    %% Make the directory first, so that a full disk stops this before any change.
    _ = rmqcluster_removal:kept_directory(),
    _ = ra:stop_server(quorum_queues, {RaName, node()}),
    rmqcluster_removal:leave({RaName, node()}, Others),
    UId = rmqcluster_ra:uid(RaName),
    Kept = rmqcluster_removal:set_aside(UId),
    %% This fails at its last step if the replica was never registered here.
    DeleteResult = rabbit_quorum_queue:delete_member(VHost, Name, node()),
    DeleteResult =:= ok orelse UId =:= undefined orelse error(DeleteResult),
    rmqcluster_repair_notes:forget_crash(RaName, UId),
    rmqcluster_altered:forget_replica(UId),
    ok = rabbit_quorum_queue:add_member(VHost, Name, node(), promotable, adding_ms()),
    Kept.

%% There are three steps:
%% 1. Hard-link the replica's files into `kept-replicas`, so that their data survives step 2.
%% 2. Remove the replica from the stream, upon which RabbitMQ deletes the original files. Merely emptying its directory
%%    would let the replica take part in an election with an empty log.
%% 3. Add a new replica on this broker, which copies the stream from the leader.
replace_in_stream(VHost, Name) ->
    Until = erlang:monotonic_time(second) + stream_seconds(),
    #{name := Id} = amqqueue:get_type_state(rmqcluster_queue_records:fetch(VHost, Name)),
    Kept = keep_files(Id),
    ok = rabbit_stream_queue:delete_replica(VHost, Name, node()),
    await(fun() -> runs_without_me(VHost, Name, Id) end, Until, replica_not_removed),
    _ = rmqcluster_altered:forget_stream(Id),
    await(fun() -> rabbit_stream_queue:add_replica(VHost, Name, node()) =:= ok end, Until, replica_not_added),
    unicode:characters_to_binary(Kept).

keep_files(Id) ->
    Directory = osiris_log:directory(#{name => Id}),
    %% The time alone could be that of an earlier try. A copy onto its links would empty the replica's own files.
    Try = lists:concat([os:system_time(second), "-", rand:uniform(1 bsl 40)]),
    Kept = filename:join([filename:dirname(filename:dirname(Directory)), "kept-replicas", Try, Id]),
    ok = filelib:ensure_dir(filename:join(Kept, "file")),
    {ok, Files} = file:list_dir(Directory),
    _ = [link_or_copy(filename:join(Directory, File), filename:join(Kept, File)) || File <- Files],
    Kept.

link_or_copy(From, To) ->
    case file:make_link(From, To) of
        ok -> ok;
        {error, enoent} -> ok;
        {error, _} -> {ok, _} = file:copy(From, To)
    end.

%% All other replicas have to run again: the coordinator may lose track of one that is still starting when the next
%% election begins.
runs_without_me(VHost, Name, Id) ->
    {ok, Members} = rabbit_stream_coordinator:members(Id),
    Listed = rmqcluster_queue_records:replica_nodes(rmqcluster_queue_records:fetch(VHost, Name)),
    not lists:member(node(), maps:keys(Members) ++ Listed)
        andalso lists:all(fun({Pid, _}) -> is_pid(Pid) end, maps:values(Members)).

await(IsDone, Until, Failure) ->
    IsDone() orelse begin
        erlang:monotonic_time(second) < Until orelse error(Failure),
        timer:sleep(poll_ms()),
        await(IsDone, Until, Failure)
    end.
