%% Holds, releases, retires and archives this broker's replicas of quorum queues. Each is given as {RaName, UId}.
%%
%% Holding changes no file, and ends with the broker. Retiring is safe whatever the evidence was, because the other
%% replicas have to commit it: they then have every confirmed message, and no longer count this member's vote. The lease
%% holder adds a new replica, which has no vote until it has caught up.
-module(rmqcluster_stale_custody).
-export([hold/1, held/0, release/1, keep/1, retire/1, archive/1]).

answer_ms() -> 5000.

%% Stops the replica, and keeps RabbitMQ from starting it or making another: Ra takes the watcher for its process.
hold({RaName, UId} = Replica) ->
    true = is_registered(Replica),
    ok = ra:stop_server(quorum_queues, {RaName, node()}),
    ok = ra_directory:register_name(quorum_queues, UId, whereis(rmqcluster_stale), undefined, RaName, RaName).

%% Returns the replicas that are held.
held() ->
    [{RaName, UId} || [UId, RaName] <- ets:match(ra_directory, {'$1', whereis(rmqcluster_stale), '_', '$2', '_'}),
        is_registered({RaName, UId})].

%% Starts a held replica.
release({RaName, UId} = Replica) ->
    true = is_registered(Replica),
    ok = ra_directory:register_name(quorum_queues, UId, undefined, undefined, RaName, RaName),
    ok = ra:restart_server(quorum_queues, {RaName, node()}).

%% Starts a held replica as its queue's only one. RabbitMQ's function for that would delete the others' files.
keep({RaName, UId} = Replica) ->
    release(Replica),
    ok = ra_server_proc:force_shrink_members_to_current_member({RaName, node()}),
    unlist(rmqcluster_stale_evidence:resource(UId), fun(Node) -> Node =/= node() end).

%% Removes a held replica from its queue, and then archives it. Fails unless the others are a working majority.
%% The files go last: RabbitMQ would start an empty voter for a record that lists a member without them.
retire({RaName, UId} = Replica) ->
    Resource = rmqcluster_stale_evidence:resource(UId),
    [Queue] = rmqcluster_stale_evidence:quorum_queue(Resource),
    Others = [{RaName, Node} || Node <- rmqcluster_stale_evidence:nodes_of(Queue), lists:member(Node, nodes())],
    {ok, _, Leader} = ra:consistent_query(hd([Server || Server <- Others, leads(Server)]), {erlang, is_tuple, []},
        answer_ms()),
    true = is_registered(Replica),
    rmqcluster_removal:leave({RaName, node()}, [Leader]),
    unlist(Resource, fun(Node) -> Node =:= node() end),
    archive(Replica).

%% RabbitMQ 3.13 has no `ra:key_metrics` with a timeout.
leads({_, Node} = Server) -> maps:get(state, erpc:call(Node, ra, key_metrics, [Server], answer_ms())) =:= leader.

%% Removes nodes from the queue's record, and fails if that cannot be stored.
unlist(Resource, IsRemoved) ->
    Stored = rabbit_amqqueue:update(Resource, fun(Queue) ->
        #{nodes := Listed} = State = amqqueue:get_type_state(Queue),
        Removed = lists:filter(IsRemoved, rmqcluster_stale_evidence:nodes_of(Queue)),
        Rest = case Listed of #{} -> maps:without(Removed, Listed); _ -> Listed -- Removed end,
        amqqueue:set_type_state(Queue, State#{nodes := Rest})
    end),
    [] = lists:filter(IsRemoved, rmqcluster_stale_evidence:nodes_of(Stored)).

%% Moves the files of a replica that no queue lists, and makes Ra forget it. Returns the directory that has them now.
archive({RaName, UId} = Replica) ->
    true = is_registered(Replica),
    ok = ra:stop_server(quorum_queues, {RaName, node()}),
    rmqcluster_removal:set_aside(UId),
    ok = ra:force_delete_server(quorum_queues, {RaName, node()}),
    rmqcluster_removal:kept_directory().

%% Tells whether the name still belongs to this replica: a client may have declared it again since the survey.
is_registered({RaName, UId}) -> ra_directory:uid_of(quorum_queues, RaName) =:= UId.
