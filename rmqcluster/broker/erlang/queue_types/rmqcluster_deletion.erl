%% Lets a client delete an untyped queue (shared/rmqcluster_untyped.erl) if it is empty or unused. A quorum queue
%% answers either condition by closing the connection, so they are checked here, and then left out.
%% A deletion or a purge also waits for the dead letters that the queue is still sending, which would go with it.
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
    await_dead_letters(rabbit_misc:r(VHost, queue, Name)),
    Method;
checked(#'queue.delete'{queue = Name, if_unused = false, if_empty = false} = Method, VHost, _) ->
    await_dead_letters(rabbit_misc:r(VHost, queue, Name)),
    Method;
checked(#'queue.delete'{queue = Name, if_unused = IfUnused, if_empty = IfEmpty} = Method, VHost, User) ->
    Resource = rabbit_misc:r(VHost, queue, Name),
    await_dead_letters(Resource),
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

await_dead_letters(Resource) ->
    Queue = rmqcluster_creation:untyped(Resource),
    Queue =/= none andalso rmqcluster_untyped:added(Queue) =/= []
        andalso rmqcluster_dead_letters:await_sent(settled_leader(Queue)).

refused(Format, Resource) ->
    {refused, rabbit_misc:amqp_error(precondition_failed, Format, [rabbit_misc:rs(Resource)], none)}.

%% Returns the queue's leader, once it has applied what this channel has published. Messages wait in a line of low
%% priority, which a query would overtake. So a command without effect follows them there.
settled_leader(Queue) ->
    {ok, _, Leader} = ra:members(amqqueue:get_pid(Queue), answer_ms()),
    {_, Monitor} = spawn_monitor(fun() ->
        ok = ra:pipeline_command(Leader, rabbit_fifo:make_purge_nodes([]), 1, low),
        receive {'$gen_cast', {queue_event, _, {_, {Outcome, _}}}} -> exit(Outcome)
        after answer_ms() -> exit(timeout)
        end
    end),
    applied = receive {'DOWN', Monitor, _, _, Reason} -> Reason end,
    Leader.
