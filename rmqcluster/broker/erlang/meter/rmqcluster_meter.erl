%% The meter: a process in each broker that reports what applications have done there since it was last read. The
%% warnings about applications are based on it. Each part of a reading has a module `rmqcluster_meter_PART`.
%%
%% It has to keep running between readings, because RabbitMQ forgets a client as soon as it disconnects: one that
%% connects for each message would never be seen. It changes nothing, and ends when nobody reads it. Its only link is to
%% RabbitMQ's event manager, which survives its death.
-module(rmqcluster_meter).
-export([read/1, knows_subscriber/1]).
-export([init/1, handle_event/2, handle_call/2, handle_info/2]).
-import(rmqcluster_meter_tools, [now_ms/0, attempt/1]).

idle_ms() -> 300000.  % it ends after this long without a reading
harvest_ms() -> 250.  % the management agent deletes the counters of closed channels every 5 s
exchanges_max() -> 20000.
mailbox_max() -> 20000.  % further events are dropped

%% Returns this broker's reading, or `not_ready` unless it has booted: a query of the metadata can disturb a boot.
read(Options) -> case rabbit_boot_state:get() of ready -> call({read, Options}); _ -> not_ready end.

%% Returns those of Exchanges to which a lasting queue or an exchange has been bound while the meter ran.
knows_subscriber(Exchanges) -> call({knows_subscriber, Exchanges}).

%% Sends a request to the meter, which is started if it does not run, and returns its answer.
call(Request) ->
    Meter = case whereis(rmqcluster_meter) of undefined -> spawn(fun start/0); Running -> Running end,
    Monitor = monitor(process, Meter),
    Meter ! {call, self(), Monitor, Request},
    receive
        {Monitor, Answer} -> demonitor(Monitor, [flush]), Answer;
        {'DOWN', Monitor, _, _, _} -> exit(meter_ended)
    after 9000 -> exit(meter_silent) end.

start() ->
    group_leader(whereis(init), self()),  % the caller's group leader ends with the call
    register(rmqcluster_meter, self()),
    ok = gen_event:add_sup_handler(rabbit_event, {rmqcluster_meter, self()}, self()),
    Bound = [{element(2, Binding), element(4, Binding)} || Binding <- rabbit_binding:list_explicit()],
    State = #{read_at => none, asked_at => now_ms(), harvest => idle, queues => #{}, room => #{}, link_errors => #{},
              clients => rmqcluster_meter_clients:new(), subscribed => lists:foldl(fun note_binding/2, #{}, Bound),
              refusals => #{}},
    Meter = self(),
    rmqcluster_meter_refusals:watch_log(fun(Event) -> pass_on(Event, Meter) end),
    try loop(State) after rmqcluster_meter_refusals:unwatch_log() end.

loop(#{asked_at := AskedAt} = State) ->
    case AskedAt + idle_ms() - now_ms() of
        IdleMs when IdleMs > 0 -> receive Message -> loop(handle(Message, State)) after IdleMs -> ok end;
        _ -> ok
    end.

%% Handles one message, and returns the new state.
%% The counters of closed channels are collected ("harvested") at most once in harvest_ms(). `harvest` is `resting`
%% during that pause, and `due` if another channel has closed in it.
handle({call, From, Tag, {read, Options}}, State) ->
    {Reading, NextState} = reading(Options, State),
    From ! {Tag, Reading},
    self() ! collect_garbage,
    NextState#{asked_at := now_ms()};
handle({call, From, Tag, {knows_subscriber, Exchanges}}, #{subscribed := Subscribed} = State) ->
    From ! {Tag, [Exchange || Exchange <- Exchanges, is_map_key(Exchange, Subscribed)]},
    State;
handle(collect_garbage, State) ->
    garbage_collect(),  % or it would keep alive the bodies of the messages that it has measured
    State;
handle({opened, Kind, Pid, Identity}, #{clients := Clients} = State) ->
    State#{clients := rmqcluster_meter_clients:opened(Kind, Pid, Identity, Clients)};
handle(channel_closed, #{harvest := idle, clients := Clients} = State) ->
    erlang:send_after(harvest_ms(), self(), rested),
    State#{harvest := resting, clients := rmqcluster_meter_clients:harvest_closed(Clients)};
handle(channel_closed, State) -> State#{harvest := due};
handle(rested, #{harvest := due} = State) -> handle(channel_closed, State#{harvest := idle});
handle(rested, State) -> State#{harvest := idle};
handle({bound, Binding}, #{subscribed := Subscribed} = State) ->
    State#{subscribed := note_binding(Binding, Subscribed)};
handle({exchange_deleted, Exchange}, #{subscribed := Subscribed} = State) ->
    State#{subscribed := maps:remove(Exchange, Subscribed)};
handle({link_failed, Link, Reason}, #{link_errors := Errors} = State) -> State#{link_errors := Errors#{Link => Reason}};
handle({refused, Refusal}, #{refusals := Refusals} = State) ->
    State#{refusals := rmqcluster_meter_refusals:note(Refusal, Refusals)};
handle({gen_event_EXIT, _, _}, _) -> exit(normal);
handle(_LateReply, State) -> State.

%% Remembers that an exchange has a subscriber, if the binding's destination lasts. Subscribers with temporary queues
%% come and go by design.
note_binding({Exchange, Destination}, Subscribed) ->
    HasRoom = map_size(Subscribed) < exchanges_max(),
    case HasRoom andalso not is_map_key(Exchange, Subscribed) andalso lasts(Destination) of
        true -> Subscribed#{Exchange => true};
        false -> Subscribed
    end.

%% Tells whether a destination is an exchange, or a queue that is neither exclusive nor auto-delete.
lasts({resource, _, exchange, _}) -> true;
lasts(Name) ->
    case rabbit_amqqueue:lookup(Name) of
        {ok, Queue} -> amqqueue:get_exclusive_owner(Queue) =:= none andalso not amqqueue:is_auto_delete(Queue);
        _ -> false
    end.

%% Reads all parts, and returns {Reading, NextState}. Each reader returns its part of both. A part that fails is left
%% out, so that the others are still checked.
reading(#{<<"weigh_queues">> := WeighsQueues}, #{read_at := ReadAt, link_errors := LinkErrors} = State) ->
    Now = now_ms(),
    Readers = [
        {clients, fun(#{clients := Before}) -> rmqcluster_meter_clients:read(Before) end},
        {room, fun(#{room := Before}) -> rmqcluster_meter_room:read(WeighsQueues, Before) end},
        {queues, fun(#{queues := Before, room := Room}) -> rmqcluster_meter_queues:read(Room, Before) end},
        {refusals, fun(#{refusals := Refusals}) -> {rmqcluster_meter_refusals:read(Refusals), #{}} end},
        {links, fun(_) -> {rmqcluster_meter_links:read(LinkErrors), none} end}],
    Read = fun({Part, Reader}, {Reading, StateSoFar}) ->
        case attempt(fun() -> Reader(StateSoFar) end) of
            {Value, PartState} -> {Reading#{Part => Value}, StateSoFar#{Part => PartState}};
            null -> {Reading, StateSoFar}
        end
    end,
    Seconds = case ReadAt of none -> null; _ -> max(1, Now - ReadAt) / 1000 end,
    CountsMessages = application:get_env(rabbit, collect_statistics, none) =:= fine,
    %% All rates come from the clients' counts, which add up until they are read. So a new period begins only if that
    %% part was read.
    case lists:foldl(Read, {#{seconds => Seconds, counts_messages => CountsMessages}, State#{link_errors := #{}}},
        Readers) of
        {#{clients := _} = Parts, NextState} -> {Parts, NextState#{read_at := Now}};
        WithoutRates -> WithoutRates
    end.

%% The event handler. It runs in RabbitMQ's event manager, so it only passes on what the meter needs.

init(Meter) -> {ok, Meter}.
handle_call(_, Meter) -> {ok, ok, Meter}.
handle_info(_, Meter) -> {ok, Meter}.

%% Passes an event on. One that has a reference is skipped: it repeats an earlier event for a plugin that has just
%% started.
handle_event({event, Type, Properties, none, _}, Meter) ->
    attempt(fun() -> pass_on(news(Type, fun(Key) -> proplists:get_value(Key, Properties) end), Meter) end),
    {ok, Meter};
handle_event(_, Meter) -> {ok, Meter}.

%% Sends a message to the meter, unless its mailbox is full.
pass_on(none, _) -> ok;
pass_on(Message, Meter) ->
    {message_queue_len, Waiting} = process_info(Meter, message_queue_len),
    Waiting < mailbox_max() andalso (Meter ! Message).

%% Turns an event of RabbitMQ into a message for the meter, or `none`. Get returns one of the event's properties.
news(connection_created, Get) -> {opened, connection, Get(pid), rmqcluster_meter_clients:identity(Get)};
news(channel_created, Get) -> {opened, channel, Get(pid), Get(connection)};
news(channel_closed, _) -> channel_closed;
news(user_authentication_failure, Get) -> rmqcluster_meter_refusals:of_login(Get);
news(binding_created, Get) ->
    {bound, {{resource, Get(vhost), exchange, Get(source_name)},
             {resource, Get(vhost), Get(destination_kind), Get(destination_name)}}};
news(exchange_deleted, Get) -> {exchange_deleted, Get(name)};
news(shovel_worker_status, Get) ->
    case Get(status) of
        terminated -> {link_failed, {Get(vhost), Get(name)}, rmqcluster_meter_links:reason(Get(reason))};
        _ -> none
    end;
news(_, _) -> none.
