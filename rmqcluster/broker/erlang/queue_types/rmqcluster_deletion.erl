%% Lets a client delete an untyped queue (shared/rmqcluster_untyped.erl) if it is empty or unused. A quorum queue
%% answers either condition by closing the connection, so they are checked here, and then left out.
%% A deletion or a purge waits for the channel's own messages, and for the dead letters that the queue is still sending.
%%
%% A message that another channel publishes between the check and the deletion fares like one that comes just after it.
-module(rmqcluster_deletion).
-export([checked/3]).

-record('queue.delete', {ticket, queue, if_unused, if_empty, nowait}).
-record('queue.purge', {ticket, queue, nowait}).

answer_ms() -> 5000.

%% Returns the method that the channel is to handle in place of this one, or {refused, Error}. It fails if the queue
%% does not answer.
checked(#'queue.purge'{queue = Name} = Method, VHost, _) ->
    await_messages(rabbit_misc:r(VHost, queue, Name)),
    Method;
checked(#'queue.delete'{queue = Name, if_unused = false, if_empty = false} = Method, VHost, _) ->
    await_messages(rabbit_misc:r(VHost, queue, Name)),
    Method;
checked(#'queue.delete'{queue = Name, if_unused = IfUnused, if_empty = IfEmpty} = Method, VHost, User) ->
    Resource = rabbit_misc:r(VHost, queue, Name),
    await_messages(Resource),
    Queue = rmqcluster_creation:untyped(Resource),
    %% RabbitMQ is to refuse an account that may not delete the queue, before that learns anything about it.
    case Queue =/= none andalso (catch rabbit_access_control:check_resource_access(User, Resource, configure, #{})) of
        ok ->
            Leader = settled_leader(Queue),
            {ok, {_, Overview}, _} = ra:local_query(Leader, {rabbit_fifo, overview, []}, answer_ms()),
            %% Unacknowledged messages count too, since the queue may not know yet that their channel has closed.
            case {IfEmpty andalso maps:get(num_messages, Overview) > 0,
                  IfUnused andalso rmqcluster_exclusive:is_in_use(amqqueue:set_pid(Queue, Leader))} of
                {true, _} -> refused("~ts not empty", Resource);
                {_, true} -> refused("~ts in use", Resource);
                _ -> Method#'queue.delete'{if_unused = false, if_empty = false}
            end;
        _ -> Method
    end.

await_messages(Resource) ->
    rmqcluster_own_messages:await(Resource),
    Queue = rmqcluster_creation:untyped(Resource),
    Queue =/= none andalso rmqcluster_untyped:added(Queue) =/= []
        andalso rmqcluster_dead_letters:await_sent(settled_leader(Queue)).

refused(Format, Resource) ->
    {refused, rabbit_misc:amqp_error(precondition_failed, Format, [rabbit_misc:rs(Resource)], none)}.

settled_leader(Queue) -> rmqcluster_own_messages:settled_leader(Queue, answer_ms()).
