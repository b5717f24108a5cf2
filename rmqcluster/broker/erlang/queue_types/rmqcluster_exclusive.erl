%% Keeps other consumers away from an exclusive one, which a quorum queue would not. It does so only for an untyped
%% queue (shared/rmqcluster_untyped.erl). The queue does not store that a consumer is exclusive, so an argument says it.
-module(rmqcluster_exclusive).
-export([admitted/2, is_in_use/1]).

-record('basic.consume', {ticket, queue, consumer_tag, no_local, no_ack, exclusive, nowait, arguments}).

argument() -> <<"x-rmqcluster-exclusive">>.
%% A quorum queue learns of a closed channel only after its client does.
closing_ms() -> 100.

%% Returns the method that the channel is to handle in place of this one, or {refused, Error}.
admitted(#'basic.consume'{queue = Name, exclusive = IsExclusive, arguments = Arguments} = Method, VHost) ->
    Resource = rabbit_misc:r(VHost, queue, Name),
    Queue = rmqcluster_creation:untyped(Resource),
    %% A classic queue with a single active consumer refuses every exclusive one.
    IsRefused = fun() -> (IsExclusive andalso has_single_consumer(Queue)) orelse is_taken(Queue, IsExclusive) end,
    case Queue =/= none andalso {IsRefused(), IsExclusive} of
        {true, _} -> {refused, in_exclusive_use(Resource)};
        {false, true} -> Method#'basic.consume'{arguments = lists:keysort(1, [{argument(), bool, true} | Arguments])};
        {false, false} -> Method#'basic.consume'{arguments = without_takeover(Queue, Arguments)};
        false -> Method
    end.

%% In a quorum queue, a consumer with a higher priority would displace the single active one. RabbitMQ is still to
%% refuse a priority that is no number.
without_takeover(Queue, Arguments) ->
    Priorities = [Field || {<<"x-priority">>, _, Priority} = Field <- Arguments, is_integer(Priority)],
    case has_single_consumer(Queue) of true -> Arguments -- Priorities; false -> Arguments end.

has_single_consumer(Queue) ->
    rabbit_misc:table_lookup(amqqueue:get_arguments(Queue), <<"x-single-active-consumer">>) =:= {bool, true}.

in_exclusive_use(Resource) ->
    rabbit_misc:amqp_error(access_refused, "~ts in exclusive use", [rabbit_misc:rs(Resource)], none).

%% Tells whether the queue has a consumer. It gets no new one until the channel has handled its method.
is_in_use(Queue) -> is_taken(Queue, true).

is_taken(Queue, IsExclusive) ->
    {_, Leader} = amqqueue:get_pid(Queue),
    Mode = case IsExclusive of true -> alone; false -> shared end,
    rmqcluster_turns:take({consumption, amqqueue:get_name(Queue)}, Leader, Mode, fun() -> true end),
    %% A client that holds a message from `basic.get` is listed too, but has no mode of acknowledgement.
    Rivals = [Channel || {Channel, _, Acknowledges, _, _, Status, Arguments, _} <- rabbit_amqqueue:consumers(Queue),
                         is_boolean(Acknowledges), Status =/= suspected_down,
                         IsExclusive orelse lists:keymember(argument(), 1, Arguments)],
    lists:any(fun stays_open/1, Rivals).

stays_open(Channel) ->
    Monitor = monitor(process, Channel),
    receive {'DOWN', Monitor, _, _, _} -> false
    after closing_ms() -> demonitor(Monitor, [flush])
    end.
