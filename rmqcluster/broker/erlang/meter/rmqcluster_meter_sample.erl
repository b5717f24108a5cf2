%% Reads the meters of all running members, and merges their readings into one sample of bounded size.
%%
%% The sample's fields are those of the records in `cluster/core/workload/sample.py`. A client is {Account, Address,
%% ConnectionName}. These values are passed around:
%% - Readings: {Node, Reading} for each member that answered.
%% - Flows: {{Resource, Measure, Client}, Rate}, the messages per second of a client at a queue or exchange.
%% - ByResource: the same, as a map from {Resource, Measure} to a list of {Client, Rate}.
%% - Open: {Node, {Client, VHost, connections | channels}, Count}.
-module(rmqcluster_meter_sample).
-export([take_if_loaded/2]).
-import(rmqcluster_meter_tools, [attempt/1, text/1, sums/1, grouped/1, largest/3, setting/2, limit/2, overflow/1]).

queues_max() -> 3000.
rows_max() -> 200.

%% Returns null in place of the sample if one of Nodes lacks the meter, so that the caller loads it first.
take_if_loaded(Nodes, Options) ->
    case lists:member({ok, false}, erpc:multicall(Nodes, erlang, module_loaded, [rmqcluster_meter_sample], 1000)) of
        true -> null;
        false -> take(Options)
    end.

%% Returns the sample. The option `mark` names the global parameter that lists the warnings marked as intended.
take(#{<<"mark">> := IntendedParameter} = Options) ->
    Members = rabbit_nodes:list_members(),
    Connected = [Node || Node <- Members, lists:member(Node, [node() | nodes()])],
    Answers = lists:zip(Connected, erpc:multicall(Connected, rmqcluster_meter, read, [Options], 10000)),
    Readings = [{Node, Reading} || {Node, {ok, #{} = Reading}} <- Answers],
    Running = Connected -- [Node || {Node, {ok, not_ready}} <- Answers],
    Flows = [{Key, Count / Seconds} || {_, #{clients := #{flows := OfMember}, seconds := Seconds}} <- Readings,
        Seconds =/= null, {Key, Count} <- maps:to_list(OfMember)],
    ByResource = grouped([{{Resource, Measure}, {Client, Rate}} || {{Resource, Measure, Client}, Rate} <- Flows]),
    Open = [{Node, Key, Count}
        || {Node, #{clients := #{open := OfMember}}} <- Readings, {Key, Count} <- maps:to_list(OfMember)],
    Reported = reported(Readings),
    Queues = queues(Readings, Reported, ByResource),
    Shown = largest(queues_max(), fun({_, Row}) -> weight(Row) end, Queues),
    Losses = attempt(fun() ->
        rmqcluster_meter_routes:losses([Queue || {Queue, _} <- Shown], Reported#{running => Running}) end),
    #{members => [member(Node, Reading, Open) || {Node, Reading} <- Readings],
      down => Members -- Running, silent => Running -- [Node || {Node, _} <- Readings],
      queues => [with_loss(Row, amqqueue:get_name(Queue), Losses) || {Queue, Row} <- Shown],
      omitted_queues => length(Queues) - length(Shown), has_routes => Losses =/= null,
      policies => policies([Queue || {Queue, _} <- Shown]),
      exchanges => exchanges(ByResource, Readings, Members),
      clients => clients(Readings, Open, Flows), limits => limits(Readings, Open),
      links => links(Readings, Running),
      intended => attempt(fun() -> as_map(rmqcluster_parameters:value(IntendedParameter)) end)}.

%% Converts a parameter's value, which may be made of property lists, to maps.
as_map(Value) -> rabbit_json:decode(iolist_to_binary(rabbit_json:encode(Value))).

%% Returns the fields of one member's `MemberSample`.
member(Node, Reading, Open) ->
    Room = case Reading of
        #{room := #{footprints := [_ | _] = Rows} = Weighed} ->
            Weighed#{footprints := [maps:remove(resource, Row) || Row <- Rows]};
        _ -> maps:get(room, Reading, #{})
    end,
    LargestUser = fun(Measure) ->
        shares(1, [{host_of(Client), Count}
            || {OpenOn, {Client, _, OpenMeasure}, Count} <- Open, OpenOn =:= Node, OpenMeasure =:= Measure])
    end,
    DeadLetters = maps:with([dropped_at_limit, dead_lettered], maps:get(queues, Reading, #{})),
    maps:merge(Room#{node => Node, unread => [clients, room, queues, links] -- maps:keys(Reading),
                     most_connections => LargestUser(connections), most_channels => LargestUser(channels),
                     refusals => maps:get(refusals, Reading, null)},
        maps:merge(DeadLetters, maps:with([seconds, counts_messages], Reading))).

%% Drops a client's connection name, so that all connections of an account from one address count together.
host_of({Account, Address, _}) -> {Account, Address, <<>>}.

%% Adds up a list of {Client, Amount}, and returns the Count largest as [Account, Address, ConnectionName, Amount].
shares(Count, Amounts) ->
    [[Account, Address, Name, Amount] || {{Account, Address, Name}, Amount}
        <- largest(Count, fun({_, Sum}) -> Sum end, maps:to_list(maps:remove(null, sums(Amounts))))].

total(Amounts) -> lists:sum([Amount || {_, Amount} <- Amounts]).

%% Queues

%% Merges what the members report, by queue: `rows` has {Leader, Row | empty}, and `consumers` their number.
reported(Readings) ->
    Parts = [{Node, Part} || {Node, #{queues := Part}} <- Readings],
    Counts = maps:from_list(
        [{Name, {Node, empty}} || {Node, #{empty := Names}} <- Parts, Name <- Names]
        ++ [{Name, {Node, Row}} || {Node, #{filled := Rows}} <- Parts, {Name, Row} <- maps:to_list(Rows)]),
    Consumers = sums([Pair || {_, #{consumers := OfMember}} <- Parts, Pair <- maps:to_list(OfMember)]),
    #{rows => Counts, consumers => Consumers}.

%% Returns {Queue, Row} for the classic queues, quorum queues and streams. One that is known to be empty and idle is
%% left out, unless it is among a member's largest (its `footprints`).
queues(Readings, #{rows := Counts, consumers := Consumers}, ByResource) ->
    Notable = maps:from_keys([Name || {Name, _} <- maps:keys(ByResource)]
        ++ [Name || {_, #{room := #{footprints := [_ | _] = Rows}}} <- Readings, #{resource := Name} <- Rows], true),
    [{Queue, queue(Queue, LeaderAndRow, maps:get(Name, Consumers, 0), ByResource)} || Queue <- rmqcluster_queue_records:all(),
        Name <- [amqqueue:get_name(Queue)], {_, Row} = LeaderAndRow <- [maps:get(Name, Counts, {<<>>, unknown})],
        Row =/= empty orelse is_map_key(Name, Notable), type(amqqueue:get_type(Queue)) =/= other].

with_loss(Row, Name, Losses) -> case Losses of #{Name := DeadEnd} -> Row#{lost_at => DeadEnd}; _ -> Row end.

type(rabbit_quorum_queue) -> quorum;
type(rabbit_classic_queue) -> classic;
type(rabbit_stream_queue) -> stream;
type(_) -> other.

%% Returns the fields of one `QueueSample`. Those that have their default are left out, to keep the sample small.
queue(Queue, {Leader, Reported}, Consumers, ByResource) ->
    {resource, VHost, _, QueueName} = Name = amqqueue:get_name(Queue),
    Flow = fun(Measure) -> maps:get({Name, Measure}, ByResource, []) end,
    Counts = case Reported of
        unknown -> #{is_uncounted => true};
        empty -> #{};
        #{is_probed := IsProbed} -> (maps:without([is_probed, is_full], Reported))#{is_unprobed => not IsProbed}
    end,
    Fields = Counts#{leader => Leader, consumers => Consumers, policy => policy_name(Queue),
        fixed_overflow => fixed_overflow(Queue), max_length => limit(Queue, <<"max-length">>),
        is_exclusive => is_pid(amqqueue:get_exclusive_owner(Queue)), is_auto_delete => amqqueue:is_auto_delete(Queue),
        has_single_active_consumer => lists:member(true, setting(Queue, <<"single-active-consumer">>)),
        publish_rate => total(Flow(routed)), deliver_rate => total(Flow(delivered)),
        ack_rate => total(Flow(acknowledged)), redeliver_rate => total(Flow(redelivered)),
        publishers => shares(3, Flow(routed)), redelivered_to => shares(3, Flow(redelivered)),
        has_ttl => limit(Queue, <<"message-ttl">>) =/= null,
        dead_letters => setting(Queue, <<"dead-letter-exchange">>) =/= [],
        drops_head => min(limit(Queue, <<"max-length">>), limit(Queue, <<"max-length-bytes">>)) =/= null
            andalso overflow(Queue) =:= <<"drop-head">>},
    NonDefault = maps:filter(fun(_, Value) -> not lists:member(Value, [0, false, null, [], <<>>]) end, Fields),
    Type = type(amqqueue:get_type(Queue)),
    NonDefault#{vhost => text(VHost), name => text(QueueName), type => Type,
        delivery_limit => delivery_limit(Type, Queue)}.

%% Returns the queue's overflow setting if no ordinary policy can override it, and otherwise null. A classic queue's
%% argument wins over all policies, and a quorum queue's over none. An operator policy wins over ordinary ones.
fixed_overflow(Queue) ->
    Argument = rabbit_misc:table_lookup(amqqueue:get_arguments(Queue), <<"x-overflow">>),
    case {amqqueue:get_type(Queue), Argument, amqqueue:get_operator_policy(Queue)} of
        {rabbit_classic_queue, {_, Overflow}, _} -> Overflow;
        {_, _, [_ | _] = Policy} ->
            Definition = rabbit_data_coercion:to_proplist(proplists:get_value(definition, Policy)),
            proplists:get_value(<<"overflow">>, Definition, null);
        _ -> null
    end.

%% Returns the delivery limit in force, or null. From RabbitMQ 4 on, a quorum queue without one has a default of 20.
delivery_limit(quorum, Queue) ->
    case {setting(Queue, <<"delivery-limit">>), application:get_key(rabbit, vsn)} of
        {[], {ok, "3." ++ _}} -> null;
        {[], _} -> 20;
        _ -> limit(Queue, <<"delivery-limit">>)
    end;
delivery_limit(_, _) -> null.

%% Returns a sort key for which queues stay in the sample: those that seem stuck, and then the busiest.
weight(Row) ->
    {is_map_key(holders, Row) orelse is_map_key(redeliver_rate, Row) orelse is_map_key(held_at, Row),
     lists:sum(maps:values(maps:with([ready, unacknowledged, held_dead_letters, publish_rate], Row)))}.

policy_name(Queue) ->
    case amqqueue:get_policy(Queue) of [_ | _] = Policy -> text(proplists:get_value(name, Policy)); _ -> null end.

%% Returns the policies that apply to these queues.
policies(Queues) ->
    [#{vhost => text(VHost), name => text(Name), priority => Priority, definition => maps:from_list(Definition)}
        || [_ | _] = Policy <- lists:usort([amqqueue:get_policy(Queue) || Queue <- Queues]),
           #{vhost := VHost, name := Name, priority := Priority, definition := Stored} <- [maps:from_list(Policy)],
           Definition <- [rabbit_data_coercion:to_proplist(Stored)]].

%% Exchanges

%% Returns the exchanges that have dropped unroutable messages, with their publishers.
exchanges(ByResource, Readings, Members) ->
    Nodes = [Node || {Node, _} <- Readings],
    Dropping = [{Name, Drops} || {{Name, dropped}, AllDrops} <- maps:to_list(ByResource),
        [_ | _] = Drops <- [without_replies(Name, AllDrops, Readings, Members)]],
    Subscribed = maps:from_keys([Name || Dropping =/= [], {ok, Names}
        <- erpc:multicall(Nodes, rmqcluster_meter, knows_subscriber, [[Name || {Name, _} <- Dropping]], 2000),
        Name <- Names], true),
    largest(rows_max(), fun(#{had_subscriber := HadSubscriber, drop_rate := Rate}) -> {HadSubscriber, Rate} end,
        [#{vhost => text(VHost), name => text(Exchange), drop_rate => total(Drops), publishers => shares(3, Drops),
           had_subscriber => Exchange =:= <<>> orelse is_map_key(Name, Subscribed)}
            || {{resource, VHost, _, Exchange} = Name, Drops} <- Dropping]).

%% Leaves out the drops that may be direct replies, which go through the default exchange. RabbitMQ counts a reply as
%% dropped if the caller's member is away, and before 4.2 it counts every reply so.
%% Only a client that also receives messages can be replying. But it may have received them from a member that has not
%% counted for the whole sample. Then, before 4.2, no drop can be told from a reply.
without_replies({resource, _, _, <<>>}, Drops, Readings, Members) ->
    Counts = [Clients || {_, #{clients := Clients, seconds := Seconds}} <- Readings, Seconds =/= null],
    HaveAllCounted = length(Counts) =:= length(Members),
    MiscountsReplies = lists:member(true, [Miscounts || #{miscounts_replies := Miscounts} <- Counts]),
    case {MiscountsReplies, HaveAllCounted} of
        {false, true} -> Drops;
        {true, false} -> [];
        _ ->
            Receivers = maps:from_keys([Host
                || {_, #{clients := #{receivers := OfMember}}} <- Readings, Host <- OfMember], true),
            [Drop || {{Account, Address, _}, _} = Drop <- Drops, not is_map_key({Account, Address}, Receivers)]
    end;
without_replies(_, Drops, _, _) -> Drops.

%% Clients

%% Returns a row for each account and address. Beyond the busiest rows, an account's addresses share one.
clients(Readings, Open, Flows) ->
    Fields = #{published => publish_rate, delivered => deliver_rate,
               connections_opened => connect_rate, channels_opened => channel_rate},
    Amounts = [{Client, Measure, Count} || {_, {Client, _, Measure}, Count} <- Open]
        ++ [{Client, Field, Rate} || {{_, Measure, {_, _, _} = Client}, Rate} <- Flows, #{Measure := Field} <- [Fields]]
        ++ [{Client, map_get(Measure, Fields), Count / Seconds}
            || {_, #{clients := #{opened := Entries}, seconds := Seconds}} <- Readings,
               Seconds =/= null, {{Client, Measure}, Count} <- maps:to_list(Entries)],
    Weight = fun({_, Entries}) -> lists:sum([urgency(Field) * Amount || {_, Field, Amount} <- Entries]) end,
    ByAddress = grouped([{{Account, Address}, Amount} || {{Account, Address, _}, _, _} = Amount <- Amounts]),
    Busiest = largest(rows_max(), Weight, maps:to_list(ByAddress)),
    Others = grouped([{{Account, null}, Amount}
        || {{Account, _}, Entries} <- maps:to_list(maps:without([Key || {Key, _} <- Busiest], ByAddress)),
        Amount <- Entries]),
    [client(Key, Entries) || {Key, Entries} <- Busiest ++ largest(rows_max(), Weight, maps:to_list(Others))].

%% Returns how much a field counts when the busiest clients are chosen. Opening connections or channels counts most.
urgency(Field) -> maps:get(Field, #{connect_rate => 100, channel_rate => 100, connections => 1, channels => 1}, 0.01).

%% Returns the fields of one `ClientSample`. A connection name is listed for a field if it has more than half of it.
client({Account, Address}, Amounts) ->
    MainConnection = fun(Field) ->
        shares(1, [{Client, Amount} || {Client, AmountField, Amount} <- Amounts, AmountField =:= Field]) end,
    Sums = sums([{Field, Amount} || {_, Field, Amount} <- Amounts]),
    Sums#{account => Account, address => Address, is_worker => is_worker(Account), main_connections => maps:from_list(
        [{Field, Name} || Field <- [connections, channels, connect_rate, channel_rate],
            [_, _, Name, Amount] <- MainConnection(Field), Name =/= <<>>, 2 * Amount > map_get(Field, Sums)])}.

%% Tells whether the account has the tag of rmqcluster's task workers.
is_worker(Account) ->
    true =:= attempt(fun() ->
        {ok, User} = rabbit_auth_backend_internal:lookup_user(Account),
        lists:member(<<"worker">>, [text(Tag) || Tag <- internal_user:get_tags(User)])
    end).

%% Limits

%% Returns the limits on connections and channels of which at least half is used, each with its largest user.
limits(Readings, Open) ->
    Scopes = grouped([{Scope, {host_of(Client), Count}}
        || {Node, {{Account, _, _} = Client, VHost, Measure}, Count} <- Open,
           Scope <- [{account, Account, Measure}, {vhost, VHost, Measure}, {member, Node, Measure}]]),
    Shared = [{Scope, Name, Measure, Users, attempt(fun() -> limit_of(Key, Readings) end)}
        || {{Scope, Name, Measure} = Key, Users} <- maps:to_list(Scopes)],
    OfConnections = [{connection, <<>>, channels, [{Client, Count}], Limit}
        || {_, #{clients := #{crowded := Crowded}}} <- Readings, {Client, Count, Limit} <- Crowded],
    largest(rows_max(), fun(#{used := Used, limit := Limit}) -> {Limit >= 10, Used / Limit} end,
        [#{scope => Scope, name => text(Name), measure => Measure, used => total(Users), limit => Limit,
           users => shares(1, Users)} || {Scope, Name, Measure, Users, Limit} <- Shared ++ OfConnections,
            is_integer(Limit), Limit > 0, 2 * total(Users) >= Limit]).

%% Returns the limit of an account, a vhost or a member. If there is none, it fails or returns no integer.
limit_of({account, Account, Measure}, _) ->
    map_get(<<"max-", (atom_to_binary(Measure))/binary>>, rabbit_auth_backend_internal:get_user_limits(Account));
limit_of({vhost, VHost, connections}, _) -> element(2, rabbit_vhost_limit:connection_limit(VHost));
limit_of({member, Node, connections}, Readings) ->
    map_get(connection_max, map_get(clients, proplists:get_value(Node, Readings)));
limit_of(_, _) -> null.

%% Links

%% Returns the shovels and federation upstreams that are down.
%% A shovel runs on one member and may have left an old status on another, so it is down only if it runs nowhere. An
%% upstream has a link for each exchange and queue, and is down if any of them is.
links(Readings, Running) ->
    States = grouped([{Shovel, {<<>>, <<>>}} || Shovel <- rmqcluster_meter_links:defined_shovels()]
        ++ [{Link, {<<"one of its links does not exist">>, <<>>}} || Link <- absent_links(Readings, Running)]
        ++ [Link || {_, #{links := Links}} <- Readings, Link <- Links]),
    lists:sublist([#{type => Type, vhost => VHost, name => Name, reason => Reason, reply => Reply}
        || {{Type, VHost, Name}, LinkStates} <- lists:sort(maps:to_list(States)),
           [_ | _] = Reasons <- [[State || State <- LinkStates, State =/= running]],
           {Reason, Reply} <- [lists:max(Reasons)],
           persistent_term:get('rmqcluster_site_phase', serving) =:= serving,  % A closed site stops them all.
           Type =:= federation orelse not lists:member(running, LinkStates)], rows_max()).

%% Returns the federation links that should exist but have no status. A link may run on any member, so this is [] unless
%% all have answered.
absent_links(Readings, Running) ->
    Answers = [Links || {_, #{links := Links}} <- Readings],
    case length(Answers) =:= length(Running) andalso attempt(fun rmqcluster_meter_links:defined_federation_links/0) of
        [_ | _] = Defined -> Defined -- [Link || {Link, _} <- lists:append(Answers)];
        _ -> []
    end.
