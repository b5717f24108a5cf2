%% Adds, removes and restarts the replicas of quorum queues and streams. Queues is a list of [VHost, Name].
-module(rmqcluster_replicas).
-export([add_to_queues/3, add_to_streams/3, remove_from_queues/2, remove_from_streams/3, forget_in_streams/2]).
-export([delete_lost/1, restart_stopped/0, who_lists/1]).

answer_ms() -> 10000.
actor() -> <<"rmqcluster">>.

%% Gives each of these quorum queues a replica on a node. Returns [VHost, Name, Reason] for each that got none.
%% They grow one by one, so that a queue that fails or has an unusual name does not affect the others.
add_to_queues(NodeName, VHost, Names) ->
    Node = binary_to_existing_atom(NodeName),
    [[VHost, Name, text(Reason)] || Name <- Names,
        Reason <- failures(catch rabbit_quorum_queue:grow(Node, exactly(VHost), exactly(Name), all))].

%% `grow` takes regular expressions. This one matches only the name, with every byte escaped.
exactly(Name) -> iolist_to_binary([$^, [io_lib:format("\\x~2.16.0b", [Byte]) || <<Byte>> <= Name], "\\z"]).

failures({'EXIT', Reason}) -> [Reason];
failures(Results) -> [Reason || {_, {error, _, Reason}} <- Results].

text(Reason) -> unicode:characters_to_binary(io_lib:format("~0tP", [Reason, 10])).

%% Does the same for streams.
add_to_streams(NodeName, VHost, Names) ->
    Node = binary_to_existing_atom(NodeName),
    %% Consumers on that node need a server of the stream coordinator there. The coordinator's leader looks for missing
    %% ones only every 30 s, so prompt it.
    _ = [catch ra:cast_aux_command({rabbit_stream_coordinator, Member}, maybe_resize_coordinator_cluster)
        || Member <- [node() | nodes()]],
    [[VHost, Name, text(Result)] || Name <- Names,
        Result <- [catch rabbit_stream_queue:add_replica(VHost, Name, Node)], Result =/= ok].

%% Removes the replicas that these quorum queues have on a node, all in parallel. Failures are ignored.
%% It does not use `rabbitmq-queues shrink`, which on 4.3 refuses a node that is not a running member.
remove_from_queues(NodeName, Queues) ->
    Requests = [rpc:async_call(node(), rabbit_quorum_queue, delete_member, [VHost, Name, binary_to_atom(NodeName)])
        || [VHost, Name] <- Queues],
    lists:foreach(fun rpc:yield/1, Requests),
    null.

%% Removes the replicas that these streams have on a running node. Failures are ignored; the next inspection shows the
%% result.
remove_from_streams(NodeName, VHost, Names) ->
    Node = binary_to_existing_atom(NodeName),
    _ = [catch rabbit_stream_queue:delete_replica(VHost, Name, Node) || Name <- Names],
    null.

%% Takes a forgotten node out of these streams, and out of the stream coordinator.
%% RabbitMQ 3.10 would keep the node as a voter of the coordinator. It also refuses to delete a replica on a node that
%% is down, unless the coordinator is asked directly.
forget_in_streams(NodeName, Streams) ->
    Node = binary_to_atom(NodeName),
    _ = [catch rabbit_stream_coordinator:delete_replica(stream_id(VHost, Name), Node) || [VHost, Name] <- Streams],
    _ = (catch ra:remove_member({rabbit_stream_coordinator, node()}, {rabbit_stream_coordinator, Node})),
    null.

stream_id(VHost, Name) -> map_get(name, amqqueue:get_type_state(rmqcluster_queue_records:fetch(VHost, Name))).

%% Deletes queues whose replicas are all lost.
delete_lost(Queues) ->
    _ = [catch delete(rabbit_misc:r(VHost, queue, Name)) || [VHost, Name] <- Queues],
    null.

%% If no replica is left to agree to the deletion, only the queue's record is deleted. For that, RabbitMQ 4 takes the
%% record and 3.10 the name, so both are tried.
delete(Resource) ->
    Records = [Record || {ok, Record} <- [rabbit_amqqueue:lookup(Resource)]],
    case catch [{ok, _} = rabbit_amqqueue:delete(Queue, false, false, actor()) || Queue <- Records] of
        [_] -> ok;
        _ -> [catch rabbit_amqqueue:internal_delete(RecordOrName, actor()) || RecordOrName <- Records ++ [Resource]]
    end.

%% Starts this broker's stopped replicas of quorum queues.
restart_stopped() ->
    _ = [catch rabbit_quorum_queue:restart_server({RaName, node()})
        || Queue <- rmqcluster_queue_records:of_type(rabbit_quorum_queue),
           lists:member(node(), rmqcluster_queue_records:replica_nodes(Queue)),
           {RaName, _} <- [amqqueue:get_pid(Queue)], whereis(RaName) =:= undefined],
    null.

%% Checks that a node is forgotten. Returns the running members that still list it or do not answer, and "the stream
%% coordinator" if that still lists it.
who_lists(NodeName) ->
    Node = binary_to_atom(NodeName),
    Answers = rmqcluster_code:on_nodes(rmqcluster_metadata:running(), rmqcluster_metadata, members, [], answer_ms()),
    Coordinator = is_pid(whereis(rabbit_stream_coordinator))
        andalso ra:members({rabbit_stream_coordinator, node()}, answer_ms()),
    [Member || {Member, Listed} <- Answers, Listed =:= null orelse lists:member(Node, Listed)]
        ++ [<<"the stream coordinator">> || {ok, Servers, _} <- [Coordinator], lists:keymember(Node, 2, Servers)].
