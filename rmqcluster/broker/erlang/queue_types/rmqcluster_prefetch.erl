%% Lets a client with global QoS, such as a Celery worker, consume from quorum queues. They refuse a prefetch for the
%% whole channel, so it becomes a prefetch for each consumer, as RabbitMQ 4.3 makes it by itself.
%%
%% Unlike a consumer's own prefetch, a global one can be changed while the consumer runs. Celery raises it for each task
%% that waits for its ETA, and would otherwise get no more tasks. So a change is passed on to the quorum queues.
%%
%% This runs in the channel's process, for rmqcluster_queue_types.erl. Once the channel has asked for global QoS, its
%% process dictionary has the names of the quorum queues that it has consumed from.
-module(rmqcluster_prefetch).
-export([adapted/2]).

-record('basic.qos', {prefetch_size, prefetch_count, global}).
-record('basic.consume', {ticket, queue, consumer_tag, no_local, no_ack, exclusive, nowait, arguments}).

%% Returns the method that the channel is to handle in place of this one.
adapted(#'basic.qos'{global = true, prefetch_count = Count} = Method, _) ->
    Names = case get(rmqcluster_prefetch) of undefined -> []; Known -> Known end,
    Queues = lists:flatmap(fun quorum_queue/1, Names),
    put(rmqcluster_prefetch, lists:map(fun amqqueue:get_name/1, Queues)),
    [catch change(Queue, Count) || Queue <- Queues],  % Global QoS must not reach the channel even if this fails.
    Method#'basic.qos'{global = false};
adapted(#'basic.consume'{queue = QueueName} = Method, VHost) ->
    Name = rabbit_misc:r(VHost, queue, QueueName),
    Names = get(rmqcluster_prefetch),
    is_list(Names) andalso quorum_queue(Name) =/= [] andalso put(rmqcluster_prefetch, lists:usort([Name | Names])),
    Method;
adapted(Method, _) ->
    Method.

%% Returns the quorum queue of this name, as a list of one or none.
quorum_queue(Name) ->
    [Queue || {ok, Queue} <- [rabbit_amqqueue:lookup(Name)], amqqueue:get_type(Queue) =:= rabbit_quorum_queue].

%% Gives this channel's consumers of the queue a new prefetch. A queue takes a second subscription with the same tag as
%% a change of the first, whose unacknowledged messages stay with it. One that waits to become the single active
%% consumer would be listed twice, so only those with the status `up` are changed.
change(Queue, Count) ->
    Client = rabbit_fifo_client:init([amqqueue:get_pid(Queue)]),
    [rabbit_fifo_client:checkout(Tag, {simple_prefetch, Count},
        #{ack => true, prefetch => Count, args => Arguments, username => User, priority => priority(Arguments)}, Client)
        || {Channel, Tag, true, Before, _, up, Arguments, User} <- rabbit_amqqueue:consumers(Queue),
           Channel =:= self(), Before =/= Count].

priority(Arguments) ->
    case rabbit_misc:table_lookup(Arguments, <<"x-priority">>) of {_, Priority} -> Priority; undefined -> 0 end.
