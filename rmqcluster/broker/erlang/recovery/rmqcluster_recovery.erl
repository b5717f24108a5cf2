%% The steps by which `recover` lets this member's queues go on without the members that are lost for good.
-module(rmqcluster_recovery).
-export([unlisted_replicas/0, shrink/1, drop_classic_queues/1]).

command_ms() -> 30000.
coordinator() -> {rabbit_stream_coordinator, node()}.

%% Returns the label of each quorum queue of which this member has a replica that the queue's record does not list.
%% It reads only local data, so it also works without a majority.
unlisted_replicas() ->
    %% A broker that boots or is paused may list no queues at all.
    true = rabbit:is_running(),
    [rmqcluster_queue_records:label(Queue) || {Queue, _} <- unlisted()].

%% Returns {Queue, UId} for each of those replicas.
unlisted() ->
    [{Queue, UId} || Queue <- rmqcluster_queue_records:of_type(rabbit_quorum_queue), not is_listed(Queue),
        UId <- [rmqcluster_ra:uid(rmqcluster_ra:name(Queue))], UId =/= undefined].

is_listed(Queue) -> lists:member(node(), rmqcluster_queue_records:replica_nodes(Queue)).

%% Makes this member's replica the only one of each quorum queue and of the stream coordinator, and removes the streams'
%% replicas on the lost members. Whatever has no replica here is left as it is. Returns the names of the quorum queues,
%% and the coordinator, for which that failed.
%% It fails at once if a lost member is connected now, whatever was known before.
shrink(LostNames) ->
    Lost = lists:map(fun erlang:binary_to_atom/1, LostNames),
    [] = [Node || Node <- nodes(), lists:member(Node, Lost)],
    _ = [claim(Queue, UId) || {Queue, UId} <- unlisted()],
    IsCoordinatorDone = whereis(rabbit_stream_coordinator) =:= undefined
        orelse (catch rmqcluster_lone_voter:shrink(coordinator())) =:= ok,
    Listed = lists:filter(fun is_listed/1, rmqcluster_queue_records:up()),
    Streams = [Queue || Queue <- Listed, amqqueue:get_type(Queue) =:= rabbit_stream_queue],
    shrink_streams(Streams, Lost, IsCoordinatorDone),
    Failed = shrink_quorum_queues([Queue || Queue <- Listed, amqqueue:get_type(Queue) =:= rabbit_quorum_queue]),
    [<<"the stream coordinator">> || not IsCoordinatorDone] ++ Failed.

%% A new replica joins its Raft group before the queue's record names it, and this member's copy of the record may
%% lag. So a replica that has files here is started and added to the record, or its queue would count as lost.
claim(Queue, UId) ->
    _ = ra:restart_server(quorum_queues, {rmqcluster_ra:name(Queue), node()}),
    #{nodes := Nodes} = State = amqqueue:get_type_state(Queue),
    WithThis = case is_map(Nodes) of
        true -> Nodes#{node() => UId};
        false -> [node() | Nodes]
    end,
    update(Queue, fun(Record) -> amqqueue:set_type_state(Record, State#{nodes := WithThis}) end).

%% Changes a queue's record. Old versions of RabbitMQ need a transaction around that.
update(Queue, Change) ->
    Write = fun() -> rabbit_amqqueue:update(amqqueue:get_name(Queue), Change) end,
    case erlang:function_exported(rabbit_misc, execute_mnesia_transaction, 1) of
        true -> rabbit_misc:execute_mnesia_transaction(Write);
        false -> Write()
    end.

shrink_streams(Queues, Lost, IsCoordinatorDone) ->
    Streams = [{maps:get(name, amqqueue:get_type_state(Queue)), rmqcluster_queue_records:replica_nodes(Queue)}
        || Queue <- Queues],
    CanDemote = IsCoordinatorDone andalso erlang:function_exported(rabbit_stream_coordinator, stream_overview, 1),
    _ = [catch demote(Id) || CanDemote, {Id, [_, _ | _]} <- Streams],
    [catch rabbit_stream_coordinator:delete_replica(Id, Node)
        || {Id, Nodes} <- Streams, Node <- Nodes, lists:member(Node, Lost)].

%% The coordinator elects a stream's leader only when a replica reports that it has stopped. Removing a replica stops
%% the followers again, but not a leader that has stopped already, which would then wait for ever. So the local leader
%% is taken out of the coordinator's state, and put back as a follower. Its files are not touched.
demote(Id) ->
    %% This has an effect only if an earlier attempt was interrupted between the two commands below.
    tell_coordinator(add_replica, Id),
    {ok, #{members := Members}} = rabbit_stream_coordinator:stream_overview(Id),
    {#{role := {Role, _}}, Others} = maps:take(node(), Members),
    %% The coordinator drops a stream that has no replica left, even for a moment.
    HasOthers = lists:any(fun(#{target := Target}) -> Target =/= deleted end, maps:values(Others)),
    [tell_coordinator(Command, Id) || Role =:= writer, HasOthers, Command <- [member_deleted, add_replica]].

tell_coordinator(Command, Id) ->
    {ok, _, _} = ra:process_command(coordinator(), {Command, Id, #{node => node()}}, command_ms()).

%% Shrinks these queues all at once, and returns the names of those for which that failed.
shrink_quorum_queues(Queues) ->
    _ = code:ensure_loaded(rabbit_quorum_queue),
    Requests = [{Queue, rpc:async_call(node(), erlang, apply, [fun shrink_quorum_queue/1, [Queue]])}
        || Queue <- Queues, rmqcluster_queue_records:replica_nodes(Queue) =/= [node()]],
    [Name || {Queue, Request} <- Requests, rpc:yield(Request) =/= ok,
        [_, Name] <- [rmqcluster_queue_records:names(Queue)]].

%% If RabbitMQ has no function for this, the queue's record has to be corrected too.
shrink_quorum_queue(Queue) ->
    [VHost, Name] = rmqcluster_queue_records:names(Queue),
    case erlang:function_exported(rabbit_quorum_queue, force_shrink_member_to_current_member, 2) of
        true -> rabbit_quorum_queue:force_shrink_member_to_current_member(VHost, Name);
        false ->
            Server = {rmqcluster_ra:name(Queue), node()},
            ok = rmqcluster_lone_voter:shrink(Server),
            _ = update(Queue, fun(Record) -> with_only(Server, Record) end),
            ok
    end.

with_only({_, Node} = Server, Queue) ->
    State = amqqueue:get_type_state(Queue),
    amqqueue:set_pid(amqqueue:set_type_state(Queue, State#{nodes => [Node]}), Server).

%% Deletes the records of the classic queues of lost members.
%% Forgetting a member normally does that. But a member that Khepri dropped during the boot was never forgotten.
drop_classic_queues(LostNames) ->
    Lost = lists:map(fun erlang:binary_to_atom/1, LostNames),
    _ = [catch rabbit_amqqueue:internal_delete(Queue, <<"rmqcluster">>)
        || Queue <- rmqcluster_queue_records:of_type(rabbit_classic_queue),
           Pid <- [amqqueue:get_pid(Queue)], is_pid(Pid), lists:member(node(Pid), Lost)],
    null.
