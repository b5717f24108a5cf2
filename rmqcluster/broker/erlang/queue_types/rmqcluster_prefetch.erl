%% Lets a client with global QoS, such as a Celery worker, consume from quorum queues. They refuse a prefetch for the
%% whole channel, so it becomes a prefetch for each consumer, as RabbitMQ 4.3 makes it by itself.
%%
%% Unlike a consumer's own prefetch, a global one can be changed while the consumer runs. Celery raises it for each task
%% that waits for its ETA, and would otherwise get no more tasks. So a change is passed on to the quorum queues.
%%
%% A channel may have both prefetches. Where RabbitMQ permits global QoS, the lower one counts, and setting the
%% consumers' own lifts the global one. Where it does not, the later one counts, and a consumer that has started with
%% its own keeps that. One that has started with a global prefetch never gets less than that there, as it would not from
%% RabbitMQ: messages that it would have got might expire meanwhile.
%%
%% A prefetch does not count for a consumer that acknowledges nothing. A quorum queue would apply it, and keep messages
%% waiting until they expire or are dropped.
%%
%% This runs in the channel's process, for rmqcluster_queue_types.erl, and keeps a record in its process dictionary.
-module(rmqcluster_prefetch).
-export([adapted/2]).

-record('basic.qos', {prefetch_size, prefetch_count, global}).
-record('basic.consume', {ticket, queue, consumer_tag, no_local, no_ack, exclusive, nowait, arguments}).
-record('basic.cancel', {consumer_tag, nowait}).
%% A prefetch of 0 is no limit. `consumers` maps the tag of each consumer of a quorum queue to the queue's name, and the
%% channel's two prefetches when it started.
-record(prefetches, {own = 0, global = none, consumers = #{}}).

%% Returns the method that the channel is to handle in place of this one.
adapted(#'basic.qos'{global = true, prefetch_count = Count} = Method, _) ->
    Known = known(),
    Own = case permits_global_qos() of true -> Known#prefetches.own; false -> 0 end,
    put(rmqcluster_prefetch, passed_on(Count, Known#prefetches{own = Own, global = Count})),
    Method#'basic.qos'{global = false, prefetch_count = lower(Own, Count)};
adapted(#'basic.qos'{prefetch_count = Count} = Method, _) ->
    Known = known(),
    Changed = Known#prefetches{own = Count, global = none},
    IsLifted = Known#prefetches.global =/= none andalso permits_global_qos(),
    put(rmqcluster_prefetch, case IsLifted of true -> passed_on(0, Changed); false -> Changed end),
    Method;
adapted(#'basic.consume'{queue = QueueName, consumer_tag = Given} = Method, VHost) ->
    Name = rabbit_misc:r(VHost, queue, QueueName),
    case quorum_queue(Name) of
        [] -> Method;
        [Queue] ->
            Tag = case Given of <<>> -> rabbit_guid:binary(rabbit_guid:gen_secure(), "amq.ctag"); _ -> Given end,
            #prefetches{own = Own, global = Global, consumers = Consumers} = Known = known(),
            case Method#'basic.consume'.no_ack of
                false -> put(rmqcluster_prefetch, Known#prefetches{consumers = Consumers#{Tag => {Name, Own, Global}}});
                true when Own =:= 0, Global =:= none -> ok;
                true -> rmqcluster_channel:afterwards(fun() -> change(Queue, #{Tag => 0}) end)
            end,
            Method#'basic.consume'{consumer_tag = Tag}
    end;
adapted(#'basic.cancel'{consumer_tag = Tag} = Method, _) ->
    #prefetches{consumers = Consumers} = Known = known(),
    put(rmqcluster_prefetch, Known#prefetches{consumers = maps:remove(Tag, Consumers)}),
    Method.

known() -> case get(rmqcluster_prefetch) of undefined -> #prefetches{}; Known -> Known end.

%% A deprecated feature has a flag, which is on once it is denied. Asking whether it is permitted would log its use.
permits_global_qos() -> not rabbit_feature_flags:is_enabled(global_qos).

lower(0, Count) -> Count;
lower(Count, 0) -> Count;
lower(One, Other) -> min(One, Other).

higher(One, Other) when One =:= 0; Other =:= 0 -> 0;
higher(One, Other) -> max(One, Other).

%% Passes a global prefetch on to the running consumers, and forgets those whose queues are gone.
passed_on(Count, #prefetches{consumers = Consumers} = Known) ->
    Running = maps:filter(fun(_, {Name, _, _}) -> quorum_queue(Name) =/= [] end, Consumers),
    ReachesAll = permits_global_qos(),
    Wanted = [{Name, Tag, case ReachesAll of true -> lower(Own, Count); false -> higher(Global, Count) end}
        || {Tag, {Name, Own, Global}} <- maps:to_list(Running), ReachesAll orelse Global =/= none],
    %% Global QoS must not reach the channel even if this fails.
    [catch change(Queue, maps:from_list([{Tag, Prefetch} || {Of, Tag, Prefetch} <- Wanted, Of =:= Name]))
        || Name <- lists:usort([Of || {Of, _, _} <- Wanted]), Queue <- quorum_queue(Name)],
    Known#prefetches{consumers = Running}.

%% Returns the quorum queue of this name, as a list of one or none.
quorum_queue(Name) ->
    [Queue || {ok, Queue} <- [rabbit_amqqueue:lookup(Name)], amqqueue:get_type(Queue) =:= rabbit_quorum_queue].

%% Gives this channel's consumers of the queue new prefetches. A queue takes a second subscription with the same tag as
%% a change of the first, whose unacknowledged messages stay with it. One that waits to become the single active
%% consumer would be listed twice, so it is not changed.
change(Queue, CountsByTag) ->
    Client = rabbit_fifo_client:init([amqqueue:get_pid(Queue)]),
    [rabbit_fifo_client:checkout(Tag, {simple_prefetch, Count},
        #{ack => Acks, prefetch => Count, args => Arguments, username => User, priority => priority(Arguments)}, Client)
        || {Channel, Tag, Acks, Before, _, Status, Arguments, User} <- rabbit_amqqueue:consumers(Queue),
           Channel =:= self(), Status =:= up orelse (Status =:= single_active andalso not Acks),
           {ok, Count} <- [maps:find(Tag, CountsByTag)], Before =/= Count].

priority(Arguments) ->
    case rabbit_misc:table_lookup(Arguments, <<"x-priority">>) of {_, Priority} -> Priority; undefined -> 0 end.
