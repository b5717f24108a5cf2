%% Keeps a client from using a quorum queue that another is still creating, or that has just expired. RabbitMQ stores
%% the queue's record before it starts the replicas, and deletes it after them. Meanwhile it confirms further
%% declarations, and drops what their clients publish.
-module(rmqcluster_creation).
-export([existing/1, started/1, untyped/1, take_turn_to_delete/1]).

answer_ms() -> 1000.
patience_ms() -> 10000.
deletion_ms() -> 2000.
poll_ms() -> 10.

%% Returns the queue with this name, once it can be used. After `none`, it is this channel's turn to create it.
existing(Resource) ->
    case started(Resource) of
        none -> take_turn(Resource, fun() -> lookup(Resource) =:= none end), started(Resource);
        Queue -> Queue
    end.

%% Returns the untyped queue (shared/rmqcluster_untyped.erl) with this name, or `none`.
untyped(Resource) ->
    Queue = lookup(Resource),
    case Queue =/= none andalso rmqcluster_untyped:is_marked(Queue) of true -> Queue; false -> none end.

%% Keeps other channels from creating or deleting an untyped queue with this name until the current method has ended.
%% RabbitMQ deletes a record by its name. So a second deletion could take that of a new queue, and leave its replicas.
take_turn_to_delete(Resource) ->
    Queue = lookup(Resource),
    (Queue =:= none orelse rmqcluster_untyped:is_marked(Queue)) andalso begin
        take_turn(Resource, fun() -> true end),
        once_not(fun is_starting/1, Resource, now_ms() + patience_ms())
    end.

%% This member's copy of the metadata may lack what has just been declared through another member, so it catches up.
take_turn(Resource, IsNeeded) ->
    Arbiter = lists:min([node() | [Node || Node <- rmqcluster_metadata:members(), lists:member(Node, nodes())]]),
    rmqcluster_turns:take({creation, Resource}, Arbiter, alone, IsNeeded),
    catch rmqcluster_metadata:catch_up(answer_ms()).

%% Returns the queue with this name once it can be used, or `none` if this member knows of none.
started(Resource) ->
    Queue = once_not(fun is_starting/1, Resource, now_ms() + patience_ms()),
    case Queue =/= none andalso rmqcluster_expiry:expires(Queue) andalso rmqcluster_expiry:is_being_deleted(Queue) of
        true ->
            once_not(fun(Found) -> Found =:= Queue end, Resource, now_ms() + deletion_ms()),
            once_not(fun is_starting/1, Resource, now_ms() + patience_ms());
        false -> Queue
    end.

now_ms() -> erlang:monotonic_time(millisecond).

%% Returns the queue with this name, or `none`, once Holds is no longer true of it.
once_not(Holds, Resource, Until) ->
    Queue = lookup(Resource),
    case Queue =/= none andalso Holds(Queue) andalso now_ms() < Until of
        true -> timer:sleep(poll_ms()), once_not(Holds, Resource, Until);
        false -> Queue
    end.

lookup(Resource) ->
    case rabbit_amqqueue:lookup(Resource) of
        {ok, Queue} -> Queue;
        {error, not_found} -> none
    end.

%% A log gets its first entry with the first election. So an older queue that lacks a majority holds up nobody.
is_starting(Queue) ->
    amqqueue:get_type(Queue) =:= rabbit_quorum_queue andalso begin
        {RaName, Leader} = amqqueue:get_pid(Queue),
        rmqcluster_ra:counter(RaName, last_index, 0) =:= 0 andalso has_empty_log({RaName, Leader})
    end.

has_empty_log({_, Node} = Server) ->
    try lists:member(Node, [node() | nodes()]) andalso erpc:call(Node, ra, key_metrics, [Server], answer_ms()) of
        #{} = Metrics -> maps:get(last_index, Metrics, 0) =:= 0;
        false -> false
    catch _:_ -> false
    end.
