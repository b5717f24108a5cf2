%% Who is connected to this broker, and what each client has published and received.
%%
%% A client is {Account, Address, ConnectionName}. The counters are the broker's own, which exist without the
%% management plugin; only channels of AMQP 0-9-1 have them.
-module(rmqcluster_meter_clients).
-export([new/0, identity/1, address/1, of_connection/2, opened/4, harvest_closed/1, read/1, describe_holders/1]).
-import(rmqcluster_meter_tools, [attempt/1, text/1, add/3, sums/1, largest/3]).

remembered_max() -> 200000.

%% `known`: connections and channels by their process, also those that have closed since the last reading.
new() ->
    #{known => #{}, counters => maps:from_list(counters('_')), flows => #{}, opened => #{}}.

identity(Get) ->
    Name = case attempt(fun() -> rabbit_misc:table_lookup(Get(client_properties), <<"connection_name">>) end) of
        {_, Given} when is_binary(Given) -> text(Given);
        _ -> <<>>
    end,
    #{client => {text(Get(user)), address(Get(peer_host)), Name}, vhost => Get(vhost), channel_max => Get(channel_max)}.

address(Numbers) when is_tuple(Numbers) -> list_to_binary(rabbit_misc:ntoa(Numbers));
address(HostName) when is_binary(HostName) -> text(HostName);
address(_) -> <<>>.

opened(channel, Pid, Connection, #{known := Known} = State) ->
    remember(channels_opened, Pid, of_connection(Connection, Known), State);
opened(connection, Pid, Identity, State) -> remember(connections_opened, Pid, Identity#{connection => Pid}, State).

remember(_, _, null, State) -> State;
remember(_, _, #{client := {<<"none">>, <<>>, _}}, State) -> State;  % a link that retries has its own warning
remember(Measure, Pid, #{client := Client} = Identity, #{known := Known, opened := Opened} = State) ->
    case map_size(Known) < remembered_max() of
        true -> State#{known := Known#{Pid => Identity}, opened := add({Client, Measure}, 1, Opened)};
        false -> State
    end.

of_connection(Pid, Known) when is_map_key(Pid, Known) -> map_get(Pid, Known);
of_connection(Pid, _) ->
    attempt(fun() ->
        Properties = ets:lookup_element(connection_created, Pid, 2),
        (identity(fun(Key) -> proplists:get_value(Key, Properties) end))#{connection => Pid}
    end).

of_channel(Pid, Known) when is_map_key(Pid, Known) -> map_get(Pid, Known);
of_channel(Pid, Known) ->
    case ets:lookup(channel_created, Pid) of
        [{_, Properties}] -> of_connection(proplists:get_value(connection, Properties), Known);
        [] -> null
    end.

client(#{client := Client}) -> Client;
client(null) -> null.

%% {{Channel, Key}, [{Measure, Count}]}. The last field of a row is 1 once its channel has closed.
counters(Closed) ->
    [{Key, [{published, Published}, {dropped, Dropped}]} || {Key, Published, _, _, Dropped, _}
        <- ets:match_object(channel_exchange_metrics, {'_', '_', '_', '_', '_', Closed})]
    ++ [{Key, [{routed, Routed}]} || {Key, Routed, _}
        <- ets:match_object(channel_queue_exchange_metrics, {'_', '_', Closed})]
    ++ [{Key, [{delivered, Get + GetNoAck + Deliver + DeliverNoAck}, {acknowledged, Ack + GetNoAck + DeliverNoAck},
               {redelivered, Again}]} || {Key, Get, GetNoAck, Deliver, DeliverNoAck, Again, Ack, _, _}
        <- ets:match_object(channel_queue_metrics, {'_', '_', '_', '_', '_', '_', '_', '_', Closed})].

harvest_closed(State) -> lists:foldl(fun harvest/2, State, counters(1)).

harvest({Key, Counts}, #{counters := Counters} = State) when map_get(Key, Counters) =:= Counts -> State;
harvest({{Channel, Target} = Key, Counts}, #{counters := Counters, flows := Flows, known := Known} = State) ->
    Resource = case Target of {Queue, _Exchange} -> Queue; _ -> Target end,
    Client = client(of_channel(Channel, Known)),
    Add = fun({Measure, Count}, Sums) ->
        Before = proplists:get_value(Measure, maps:get(Key, Counters, []), 0),
        add({Resource, Measure, Client}, max(0, Count - Before), Sums)
    end,
    State#{counters := Counters#{Key => Counts}, flows := lists:foldl(Add, Flows, Counts)}.

read(#{known := Known, opened := Opened} = State) ->
    Counters = counters('_'),
    #{flows := Flows} = lists:foldl(fun harvest/2, State, Counters),
    Connections = [{Pid, Identity} || Pid <- alive(connection_created), #{} = Identity <- [of_connection(Pid, Known)]],
    Channels = [{Pid, Identity} || Pid <- alive(channel_created), #{} = Identity <- [of_channel(Pid, Known)]],
    Live = maps:from_list(Connections ++ Channels),
    Open = sums([{{Client, VHost, Measure}, 1}
        || {Measure, Processes} <- [{connections, Connections}, {channels, Channels}],
        {_, #{client := Client, vhost := VHost}} <- Processes]),
    Receivers = lists:usort([{Account, Address} || {{Channel, {resource, _, queue, _}}, _} <- Counters,
        #{client := {Account, Address, _}} <- [of_channel(Channel, Known)]]),
    Reading = #{flows => Flows, receivers => Receivers, opened => Opened, open => Open,
                crowded => crowded(Channels, Live),
                connection_max => application:get_env(rabbit, connection_max, infinity)},
    {Reading, #{known => Live, counters => maps:from_list(Counters), flows => #{}, opened => #{}}}.

%% The row of a process that was killed stays for a while.
alive(Table) ->
    [Pid || Pid <- ets:select(Table, [{{'$1', '_'}, [], ['$1']}]), node(Pid) =/= node() orelse is_process_alive(Pid)].

%% The connections that are closest to their limit of channels. A client that asks for a small one means to use it up.
crowded(Channels, Live) ->
    Counts = sums([{Connection, 1} || {_, #{connection := Connection}} <- Channels]),
    largest(20, fun({_, Count, Limit}) -> Count / Limit end,
        [{Client, Count, Limit} || {Connection, Count} <- maps:to_list(Counts),
            #{Connection := #{client := Client, channel_max := Limit}} <- [Live], is_integer(Limit), Limit >= 32]).

%% For each {Process, Queue} that holds messages: its client, and a number that changes whenever it settles one.
describe_holders(Holders) -> [{Holder, {holder_client(Pid), settled(Holder)}} || {Pid, _} = Holder <- Holders].

holder_client(Pid) ->
    case {of_channel(Pid, #{}), of_connection(Pid, #{})} of
        {null, null} -> attempt(fun() -> client(of_session(Pid)) end);
        {null, Connection} -> client(Connection);
        {Channel, _} -> client(Channel)
    end.

%% A session of AMQP 1.0 is monitored by its connection.
of_session(Pid) ->
    {monitored_by, Watchers} = process_info(Pid, monitored_by),
    hd([Identity || Watcher <- Watchers, #{} = Identity <- [of_connection(Watcher, #{})]]).

settled(Holder) ->
    case ets:lookup(channel_queue_metrics, Holder) of
        [{_, _, _, _, _, Redelivered, Acknowledged, _, _}] -> Redelivered + Acknowledged;
        [] -> 0
    end.
