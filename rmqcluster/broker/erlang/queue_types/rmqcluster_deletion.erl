%% Lets a client delete an untyped queue (shared/rmqcluster_untyped.erl) if it is empty or unused. A quorum queue
%% answers either condition by closing the connection, so they are checked here, and then left out.
%% A deletion or a purge waits for the channel's own messages, and for the dead letters that the queue is still sending.
%% It is refused if those do not get away.
%%
%% A message that another channel publishes between the check and the deletion fares like one that comes just after it.
-module(rmqcluster_deletion).
-export([checked/3]).

-record('queue.delete', {ticket, queue, if_unused, if_empty, nowait}).
-record('queue.purge', {ticket, queue, nowait}).

answer_ms() -> 5000.

%% Returns the method that the channel is to handle in place of this one, or {refused, Error}. It fails if the queue
%% does not answer.
checked(Method, VHost, User) ->
    Resource = rabbit_misc:r(VHost, queue, queue_name(Method)),
    %% RabbitMQ is to refuse an account that lacks the permission, before that learns of the queue or holds it up.
    case is_permitted(User, Resource, needs(Method)) of
        true -> once_settled(Method, Resource);
        false -> Method
    end.

%% The turn comes last, because dead letters may take longer than it lasts.
once_settled(Method, Resource) ->
    rmqcluster_own_messages:await(Resource),
    case holds_dead_letters(rmqcluster_creation:untyped(Resource)) of
        true -> refused("~ts still holds dead letters for a queue that is away; try again later", Resource);
        false ->
            is_record(Method, 'queue.delete') andalso rmqcluster_creation:take_turn_to_delete(Resource),
            without_conditions(Method, rmqcluster_creation:untyped(Resource))
    end.

is_permitted(User, Resource, Permission) ->
    (catch rabbit_access_control:check_resource_access(User, Resource, Permission, #{})) =:= ok.

queue_name(#'queue.purge'{queue = Name}) -> Name;
queue_name(#'queue.delete'{queue = Name}) -> Name.

needs(#'queue.purge'{}) -> read;
needs(#'queue.delete'{}) -> configure.

holds_dead_letters(none) ->
    false;
holds_dead_letters(Queue) ->
    %% A queue that another channel is just deleting has no leader, and this deletion still has to wait for its turn.
    rmqcluster_untyped:added(Queue) =/= []
        andalso (catch rmqcluster_dead_letters:await_sent(settled_leader(Queue))) =:= held.

without_conditions(Method, none) ->
    Method;
without_conditions(#'queue.delete'{if_unused = IfUnused, if_empty = IfEmpty} = Method, Queue) when IfUnused; IfEmpty ->
    Leader = settled_leader(Queue),
    {ok, {_, Overview}, _} = ra:local_query(Leader, {rabbit_fifo, overview, []}, answer_ms()),
    %% Unacknowledged messages count too, since the queue may not know yet that their channel has closed.
    case {IfEmpty andalso maps:get(num_messages, Overview) > 0,
          IfUnused andalso rmqcluster_exclusive:is_in_use(amqqueue:set_pid(Queue, Leader))} of
        {true, _} -> refused("~ts not empty", amqqueue:get_name(Queue));
        {_, true} -> refused("~ts in use", amqqueue:get_name(Queue));
        _ -> Method#'queue.delete'{if_unused = false, if_empty = false}
    end;
without_conditions(Method, _) ->
    Method.

refused(Format, Resource) ->
    {refused, rabbit_misc:amqp_error(precondition_failed, Format, [rabbit_misc:rs(Resource)], none)}.

settled_leader(Queue) -> rmqcluster_own_messages:settled_leader(Queue, answer_ms()).
