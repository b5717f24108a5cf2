%% One process in each broker, which reports what has happened there since it was last read.
%%
%% It has to stay between readings: RabbitMQ forgets a client as soon as it disconnects, and those that connect for
%% each message would never be seen. It changes nothing, is linked to nothing of RabbitMQ's but the event manager,
%% which survives its death, and ends when nobody reads it.
-module(rmqcluster_meter).
-export([read/1, knows_subscriber/1]).
-export([init/1, handle_event/2, handle_call/2, handle_info/2]).
-import(rmqcluster_meter_tools, [now_ms/0, attempt/1]).

idle_ms() -> 300000.
harvest_ms() -> 250.  % the management agent deletes the counters of closed channels every 5 s
exchanges_max() -> 20000.
mailbox_max() -> 20000.

%% A query of the metadata can disturb a boot.
read(Options) -> case rabbit_boot_state:get() of ready -> call({read, Options}); _ -> not_ready end.

%% Those of the exchanges that a lasting queue or an exchange has been bound to.
knows_subscriber(Exchanges) -> call({knows_subscriber, Exchanges}).

call(Request) ->
    Meter = case whereis(rmqcluster_meter) of undefined -> spawn(fun start/0); Running -> Running end,
    Monitor = monitor(process, Meter),
    Meter ! {call, self(), Monitor, Request},
    receive
        {Monitor, Answer} -> demonitor(Monitor, [flush]), Answer;
        {'DOWN', Monitor, _, _, _} -> exit(meter_ended)
    after 9000 -> exit(meter_silent) end.

start() ->
    group_leader(whereis(init), self()),  % the caller's ends with the call
    register(rmqcluster_meter, self()),
    ok = gen_event:add_sup_handler(rabbit_event, {rmqcluster_meter, self()}, self()),
    Bound = [{element(2, Binding), element(4, Binding)} || Binding <- rabbit_binding:list_explicit()],
    State = #{read_at => none, asked_at => now_ms(), harvest => idle, queues => #{}, room => #{}, link_errors => #{},
              clients => rmqcluster_meter_clients:new(), subscribed => lists:foldl(fun note_binding/2, #{}, Bound),
              refusals => #{}},
    Meter = self(),
    rmqcluster_meter_refusals:watch_log(fun(News) -> pass_on(News, Meter) end),
    try loop(State) after rmqcluster_meter_refusals:unwatch_log() end.

loop(#{asked_at := AskedAt} = State) ->
    case AskedAt + idle_ms() - now_ms() of
        Left when Left > 0 -> receive Message -> loop(handle(Message, State)) after Left -> ok end;
        _ -> ok
    end.

handle({call, From, Tag, {read, Options}}, State) ->
    {Reading, Next} = reading(Options, State),
    From ! {Tag, Reading},
    self() ! collect_garbage,
    Next#{asked_at := now_ms()};
handle({call, From, Tag, {knows_subscriber, Exchanges}}, #{subscribed := Subscribed} = State) ->
    From ! {Tag, [Exchange || Exchange <- Exchanges, is_map_key(Exchange, Subscribed)]},
    State;
handle(collect_garbage, State) ->
    garbage_collect(),  % or it would keep the bodies of the messages that it has weighed
    State;
handle({opened, What, Pid, Identity}, #{clients := Clients} = State) ->
    State#{clients := rmqcluster_meter_clients:opened(What, Pid, Identity, Clients)};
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
handle({refused, Refusal}, #{refusals := Counted} = State) ->
    State#{refusals := rmqcluster_meter_refusals:note(Refusal, Counted)};
handle({gen_event_EXIT, _, _}, _) -> exit(normal);
handle(_LateReply, State) -> State.

%% Subscribers with temporary queues come and go by design.
note_binding({Exchange, Destination}, Subscribed) ->
    HasRoom = map_size(Subscribed) < exchanges_max(),
    case HasRoom andalso not is_map_key(Exchange, Subscribed) andalso lasts(Destination) of
        true -> Subscribed#{Exchange => true};
        false -> Subscribed
    end.

lasts({resource, _, exchange, _}) -> true;
lasts(Name) ->
    case rabbit_amqqueue:lookup(Name) of
        {ok, Q} -> amqqueue:get_exclusive_owner(Q) =:= none andalso not amqqueue:is_auto_delete(Q);
        _ -> false
    end.

%% A part that fails is left out, so that the others are still checked.
reading(#{<<"weigh_queues">> := Weighs}, #{read_at := ReadAt, link_errors := LinkErrors} = State) ->
    Now = now_ms(),
    Readers = [
        {clients, fun(#{clients := Before}) -> rmqcluster_meter_clients:read(Before) end},
        {room, fun(#{room := Before}) -> rmqcluster_meter_room:read(Weighs, Before) end},
        {queues, fun(#{queues := Before, room := Room}) -> rmqcluster_meter_queues:read(Room, Before) end},
        {refusals, fun(#{refusals := Counted}) -> {rmqcluster_meter_refusals:read(Counted), #{}} end},
        {links, fun(_) -> {rmqcluster_meter_links:read(LinkErrors), none} end}],
    Read = fun({Part, Reader}, {Reading, Kept}) ->
        case attempt(fun() -> Reader(Kept) end) of
            {Value, Next} -> {Reading#{Part => Value}, Kept#{Part => Next}};
            null -> {Reading, Kept}
        end
    end,
    Seconds = case ReadAt of none -> null; _ -> max(1, Now - ReadAt) / 1000 end,
    Counts = application:get_env(rabbit, collect_statistics, none) =:= fine,
    %% All rates come from the clients' counts, which add up until they are read.
    case lists:foldl(Read, {#{seconds => Seconds, counts_messages => Counts}, State#{link_errors := #{}}}, Readers) of
        {#{clients := _} = Parts, After} -> {Parts, After#{read_at := Now}};
        WithoutRates -> WithoutRates
    end.

%% The event handler. It runs in RabbitMQ's event manager, so it only passes on what the meter needs.

init(Meter) -> {ok, Meter}.
handle_call(_, Meter) -> {ok, ok, Meter}.
handle_info(_, Meter) -> {ok, Meter}.

%% An event with a reference repeats an earlier one for a plugin that has just started.
handle_event({event, Type, Properties, none, _}, Meter) ->
    attempt(fun() -> pass_on(news(Type, fun(Key) -> proplists:get_value(Key, Properties) end), Meter) end),
    {ok, Meter};
handle_event(_, Meter) -> {ok, Meter}.

pass_on(none, _) -> ok;
pass_on(News, Meter) ->
    {message_queue_len, Waiting} = process_info(Meter, message_queue_len),
    Waiting < mailbox_max() andalso (Meter ! News).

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
