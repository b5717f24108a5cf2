%% The part of the meter that knows who is connected to this broker, and what each client has published and received.
%%
%% A client is {Account, Address, ConnectionName}. An identity is a map with a connection's client, vhost and limit of
%% channels. The counters are the broker's own, which exist without the management plugin; only channels of AMQP 0-9-1
%% have them.
-module(rmqcluster_meter_clients).
-export([new/0, identity/1, address/1, of_connection/2, opened/4, harvest_closed/1, read/1, describe_holders/1]).
-import(rmqcluster_meter_tools, [attempt/1, text/1, add/3, sums/1, largest/3]).

remembered_max() -> 200000.

%% Returns the initial state:
%% - `known`: the identities of connections and channels by process, including those that have closed since the last
%%   reading.
%% - `counters`: the values of the broker's counters that were seen last.
%% - `flows`: the messages since the last reading, by {Resource, Measure, Client}.
%% - `opened`: the connections and channels opened since then, by {Client, Measure}.
%% - `miscounts_replies`: what `miscounts_replies/0` said at the last reading, when these counts began.
new() ->
    #{known => #{}, counters => maps:from_list(counters('_')), flows => #{}, opened => #{},
      miscounts_replies => miscounts_replies()}.

%% Tells whether RabbitMQ counts every direct reply as dropped by the default exchange, even one that it delivers.
miscounts_replies() -> rabbit_feature_flags:is_enabled('rabbitmq_4.2.0', non_blocking) =/= true.

%% Builds a connection's identity. Get returns one of its properties.
identity(Get) ->
    Name = case attempt(fun() -> rabbit_misc:table_lookup(Get(client_properties), <<"connection_name">>) end) of
        {_, ChosenName} when is_binary(ChosenName) -> text(ChosenName);
        _ -> <<>>
    end,
    #{client => {text(Get(user)), address(Get(peer_host)), Name}, vhost => Get(vhost), channel_max => Get(channel_max)}.

%% Formats a client's IP address or host name.
address(Numbers) when is_tuple(Numbers) -> list_to_binary(rabbit_misc:ntoa(Numbers));
address(HostName) when is_binary(HostName) -> text(HostName);
address(_) -> <<>>.

%% Records a new channel or connection.
opened(channel, Pid, Connection, #{known := Identities} = State) ->
    remember(channels_opened, Pid, of_connection(Connection, Identities), State);
opened(connection, Pid, Identity, State) -> remember(connections_opened, Pid, Identity#{connection => Pid}, State).

%% Counts a newly opened process for its client, and keeps its identity for when it has closed.
remember(_, _, null, State) -> State;
remember(_, _, #{client := {<<"none">>, <<>>, _}}, State) -> State;  % a shovel or federation, which has its own warning
remember(Measure, Pid, #{client := Client} = Identity, #{known := Identities, opened := Opened} = State) ->
    case map_size(Identities) < remembered_max() of
        true -> State#{known := Identities#{Pid => Identity}, opened := add({Client, Measure}, 1, Opened)};
        false -> State
    end.

%% Returns a connection's identity, from Identities or else from the broker's table, or null.
of_connection(Pid, Identities) when is_map_key(Pid, Identities) -> map_get(Pid, Identities);
of_connection(Pid, _) ->
    attempt(fun() ->
        Properties = ets:lookup_element(connection_created, Pid, 2),
        (identity(fun(Key) -> proplists:get_value(Key, Properties) end))#{connection => Pid}
    end).

%% Returns the identity of a channel's connection, or null.
of_channel(Pid, Identities) when is_map_key(Pid, Identities) -> map_get(Pid, Identities);
of_channel(Pid, Identities) ->
    case ets:lookup(channel_created, Pid) of
        [{_, Properties}] -> of_connection(proplists:get_value(connection, Properties), Identities);
        [] -> null
    end.

client(#{client := Client}) -> Client;
client(null) -> null.

%% Returns the channels' counters, each as {{Channel, Target}, [{Measure, Count}]}. Target is an exchange, a queue, or
%% {Queue, Exchange}. Closed matches the last field of the broker's rows: 1 for closed channels only, '_' for all.
counters(Closed) ->
    [{Key, [{published, Published}, {dropped, Dropped}]} || {Key, Published, _, _, Dropped, _}
        <- ets:match_object(channel_exchange_metrics, {'_', '_', '_', '_', '_', Closed})]
    ++ [{Key, [{routed, Routed}]} || {Key, Routed, _}
        <- ets:match_object(channel_queue_exchange_metrics, {'_', '_', Closed})]
    ++ [{Key, [{delivered, Get + GetNoAck + Deliver + DeliverNoAck}, {acknowledged, Ack + GetNoAck + DeliverNoAck},
               {redelivered, Redelivered}]} || {Key, Get, GetNoAck, Deliver, DeliverNoAck, Redelivered, Ack, _, _}
        <- ets:match_object(channel_queue_metrics, {'_', '_', '_', '_', '_', '_', '_', '_', Closed})].

%% Collects the counts of closed channels, before the broker deletes them.
harvest_closed(State) -> lists:foldl(fun harvest/2, State, counters(1)).

%% Adds to `flows` what one row of counters has gained since it was seen last.
harvest({Key, Counts}, #{counters := Counters} = State) when map_get(Key, Counters) =:= Counts -> State;
harvest({{Channel, Target} = Key, Counts}, #{counters := Counters, flows := Flows, known := Identities} = State) ->
    Resource = case Target of {Queue, _Exchange} -> Queue; _ -> Target end,
    Client = client(of_channel(Channel, Identities)),
    Add = fun({Measure, Count}, Sums) ->
        Before = proplists:get_value(Measure, maps:get(Key, Counters, []), 0),
        add({Resource, Measure, Client}, max(0, Count - Before), Sums)
    end,
    State#{counters := Counters#{Key => Counts}, flows := lists:foldl(Add, Flows, Counts)}.

%% Returns {Reading, NextState}, and starts counting again.
read(#{known := Identities, opened := Opened, miscounts_replies := MiscountsReplies} = State) ->
    Counters = counters('_'),
    #{flows := Flows} = lists:foldl(fun harvest/2, State, Counters),
    Connections = [{Pid, Identity}
        || Pid <- alive(connection_created), #{} = Identity <- [of_connection(Pid, Identities)]],
    Channels = [{Pid, Identity} || Pid <- alive(channel_created), #{} = Identity <- [of_channel(Pid, Identities)]],
    Live = maps:from_list(Connections ++ Channels),
    Open = sums([{{Client, VHost, Measure}, 1}
        || {Measure, Processes} <- [{connections, Connections}, {channels, Channels}],
        {_, #{client := Client, vhost := VHost}} <- Processes]),
    Reading = #{flows => Flows, receivers => receivers(Counters, Flows, Identities), opened => Opened, open => Open,
                crowded => crowded(Channels, Live), miscounts_replies => MiscountsReplies,
                connection_max => application:get_env(rabbit, connection_max, infinity)},
    {Reading, #{known => Live, counters => maps:from_list(Counters), flows => #{}, opened => #{},
                miscounts_replies => miscounts_replies()}}.

%% Returns {Account, Address} of the clients that have received messages: on an open channel at any time, or since the
%% last reading on one that has closed.
receivers(Counters, Flows, Identities) ->
    OnOpenChannels = [client(of_channel(Channel, Identities)) || {{Channel, {resource, _, queue, _}}, _} <- Counters],
    Recent = [Client || {_, delivered, Client} <- maps:keys(Flows)],
    lists:usort([{Account, Address} || {Account, Address, _} <- OnOpenChannels ++ Recent]).

%% Returns the processes in one of the broker's tables that still run. The row of a killed process stays for a while.
alive(Table) ->
    [Pid || Pid <- ets:select(Table, [{{'$1', '_'}, [], ['$1']}]), node(Pid) =/= node() orelse is_process_alive(Pid)].

%% Returns {Client, Channels, Limit} for the connections that are closest to their limit of channels. Small limits are
%% left out: a client that asks for one means to use it up.
crowded(Channels, Live) ->
    Counts = sums([{Connection, 1} || {_, #{connection := Connection}} <- Channels]),
    largest(20, fun({_, Count, Limit}) -> Count / Limit end,
        [{Client, Count, Limit} || {Connection, Count} <- maps:to_list(Counts),
            #{Connection := #{client := Client, channel_max := Limit}} <- [Live], is_integer(Limit), Limit >= 32]).

%% Takes a list of {Process, Queue} that hold unacknowledged messages. Returns for each its client, a number that
%% changes whenever it settles a message, and whether it is a channel.
describe_holders(Holders) ->
    [{Holder, {holder_client(Pid), settled(Holder), ets:member(channel_created, Pid)}} || {Pid, _} = Holder <- Holders].

%% Returns the client of a channel, of a connection or of an AMQP 1.0 session, or null.
holder_client(Pid) ->
    case {of_channel(Pid, #{}), of_connection(Pid, #{})} of
        {null, null} -> attempt(fun() -> client(of_session(Pid)) end);
        {null, Connection} -> client(Connection);
        {Channel, _} -> client(Channel)
    end.

%% Returns the identity of an AMQP 1.0 session's connection, which is found among the processes that monitor it.
of_session(Pid) ->
    {monitored_by, Watchers} = process_info(Pid, monitored_by),
    hd([Identity || Watcher <- Watchers, #{} = Identity <- [of_connection(Watcher, #{})]]).

%% Returns how many messages of a queue a channel has acknowledged or received again.
settled(Holder) ->
    case ets:lookup(channel_queue_metrics, Holder) of
        [{_, _, _, _, _, Redelivered, Acknowledged, _, _}] -> Redelivered + Acknowledged;
        [] -> 0
    end.
