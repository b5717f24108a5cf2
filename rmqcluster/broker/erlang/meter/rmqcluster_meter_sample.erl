%% Reads the meters of all running members, and merges their readings into one sample of bounded size.
%%
%% Its fields are those of the records in `cluster/core/workload/sample.py`.
-module(rmqcluster_meter_sample).
-export([take/1]).
-import(rmqcluster_meter_tools, [attempt/1, text/1, sums/1, grouped/1, largest/3, setting/2, limit/2]).

queues_max() -> 3000.
rows_max() -> 200.

take(#{<<"mark">> := Mark} = Options) ->
    Members = rabbit_nodes:list_members(),
    Connected = [Node || Node <- Members, lists:member(Node, [node() | nodes()])],
    Answers = lists:zip(Connected, erpc:multicall(Connected, rmqcluster_meter, read, [Options], 10000)),
    Readings = [{Node, Reading} || {Node, {ok, #{} = Reading}} <- Answers],
    Running = Connected -- [Node || {Node, {ok, not_ready}} <- Answers],
    Flows = [{Key, Count / Seconds} || {_, #{clients := #{flows := Own}, seconds := Seconds}} <- Readings,
        Seconds =/= null, {Key, Count} <- maps:to_list(Own)],
    ByResource = grouped([{{Resource, Measure}, {Client, Rate}} || {{Resource, Measure, Client}, Rate} <- Flows]),
    Open = [{Node, Key, Count} || {Node, #{clients := #{open := Own}}} <- Readings, {Key, Count} <- maps:to_list(Own)],
    Queues = queues(Readings, ByResource),
    Shown = largest(queues_max(), fun({_, Row}) -> weight(Row) end, Queues),
    #{members => [member(Node, Reading, Open) || {Node, Reading} <- Readings],
      down => Members -- Running, silent => Running -- [Node || {Node, _} <- Readings],
      queues => [Row || {_, Row} <- Shown], omitted_queues => length(Queues) - length(Shown),
      policies => policies([Q || {Q, _} <- Shown]),
      exchanges => exchanges(ByResource, Readings),
      clients => clients(Readings, Open, Flows), limits => limits(Readings, Open),
      links => links(Readings, Running),
      intended => attempt(fun() -> as_map(rabbit_runtime_parameters:value_global(binary_to_atom(Mark))) end)}.

as_map(Value) -> rabbit_json:decode(iolist_to_binary(rabbit_json:encode(Value))).

member(Node, Reading, Open) ->
    Room = case Reading of
        #{room := #{footprints := [_ | _] = Rows} = Weighed} ->
            Weighed#{footprints := [maps:remove(resource, Row) || Row <- Rows]};
        _ -> maps:get(room, Reading, #{})
    end,
    Users = fun(Measure) ->
        shares(1, [{host_of(Client), Count} || {At, {Client, _, What}, Count} <- Open, At =:= Node, What =:= Measure])
    end,
    maps:merge(Room#{node => Node, unread => [clients, room, queues, links] -- maps:keys(Reading),
                     most_connections => Users(connections), most_channels => Users(channels),
                     refusals => maps:get(refusals, Reading, null),
                     dropped_at_limit => case Reading of #{queues := #{dropped := Count}} -> Count; _ -> 0 end},
        maps:with([seconds, counts_messages], Reading)).

host_of({Account, Address, _}) -> {Account, Address, <<>>}.

%% The clients with the largest amounts, as [Account, Address, ConnectionName, Amount].
shares(Count, Amounts) ->
    [[Account, Address, Name, Amount] || {{Account, Address, Name}, Amount}
        <- largest(Count, fun({_, Sum}) -> Sum end, maps:to_list(maps:remove(null, sums(Amounts))))].

total(Amounts) -> lists:sum([Amount || {_, Amount} <- Amounts]).

%% Queues: all but those that are known to be empty and idle. A field with its default is left out.

queues(Readings, ByResource) ->
    Parts = [{Node, Part} || {Node, #{queues := Part}} <- Readings],
    Counts = maps:from_list(
        [{Name, {Node, empty}} || {Node, #{empty := Names}} <- Parts, Name <- Names]
        ++ [{Name, {Node, Row}} || {Node, #{filled := Rows}} <- Parts, {Name, Row} <- maps:to_list(Rows)]),
    Consumers = sums([Pair || {_, #{consumers := Own}} <- Parts, Pair <- maps:to_list(Own)]),
    Wanted = maps:from_keys([Name || {Name, _} <- maps:keys(ByResource)]
        ++ [Name || {_, #{room := #{footprints := [_ | _] = Rows}}} <- Readings, #{resource := Name} <- Rows], true),
    [{Q, queue(Q, Counted, maps:get(Name, Consumers, 0), ByResource)} || Q <- all_queues(),
        Name <- [amqqueue:get_name(Q)], {_, Row} = Counted <- [maps:get(Name, Counts, {<<>>, unknown})],
        Row =/= empty orelse is_map_key(Name, Wanted), type(amqqueue:get_type(Q)) =/= other].

%% Mnesia lists a classic queue whose member is down only among the durable ones.
all_queues() ->
    Durable = case rabbit_khepri:is_enabled() of true -> []; false -> ets:tab2list(rabbit_durable_queue) end,
    maps:values(maps:from_list([{amqqueue:get_name(Q), Q} || Q <- Durable ++ rabbit_db_queue:get_all()])).

type(rabbit_quorum_queue) -> quorum;
type(rabbit_classic_queue) -> classic;
type(rabbit_stream_queue) -> stream;
type(_) -> other.

queue(Q, {Leader, Counted}, Consumers, ByResource) ->
    {resource, VHost, _, Queue} = Name = amqqueue:get_name(Q),
    Flow = fun(Measure) -> maps:get({Name, Measure}, ByResource, []) end,
    Counts = case Counted of
        unknown -> #{is_uncounted => true};
        empty -> #{};
        #{is_probed := IsProbed} -> (maps:remove(is_probed, Counted))#{is_unprobed => not IsProbed}
    end,
    Fields = Counts#{leader => Leader, consumers => Consumers, policy => policy_name(Q),
        fixed_overflow => fixed_overflow(Q),
        publish_rate => total(Flow(routed)), deliver_rate => total(Flow(delivered)),
        ack_rate => total(Flow(acknowledged)), redeliver_rate => total(Flow(redelivered)),
        publishers => shares(3, Flow(routed)), redelivered_to => shares(3, Flow(redelivered)),
        has_ttl => limit(Q, <<"message-ttl">>) =/= null, dead_letters => setting(Q, <<"dead-letter-exchange">>) =/= [],
        drops_head => min(limit(Q, <<"max-length">>), limit(Q, <<"max-length-bytes">>)) =/= null
            andalso lists:all(fun(Overflow) -> Overflow =:= <<"drop-head">> end, setting(Q, <<"overflow">>))},
    Given = maps:filter(fun(_, Value) -> not lists:member(Value, [0, false, null, [], <<>>]) end, Fields),
    Type = type(amqqueue:get_type(Q)),
    Given#{vhost => text(VHost), name => text(Queue), type => Type, delivery_limit => delivery_limit(Type, Q)}.

%% A classic queue's argument wins over all policies, and a quorum queue's over none.
fixed_overflow(Q) ->
    Argument = rabbit_misc:table_lookup(amqqueue:get_arguments(Q), <<"x-overflow">>),
    case {amqqueue:get_type(Q), Argument, amqqueue:get_operator_policy(Q)} of
        {rabbit_classic_queue, {_, Overflow}, _} -> Overflow;
        {_, _, [_ | _] = Policy} ->
            Definition = rabbit_data_coercion:to_proplist(proplists:get_value(definition, Policy)),
            proplists:get_value(<<"overflow">>, Definition, null);
        _ -> null
    end.

delivery_limit(quorum, Q) ->
    case {setting(Q, <<"delivery-limit">>), application:get_key(rabbit, vsn)} of
        {[], {ok, "3." ++ _}} -> null;
        {[], _} -> 20;
        _ -> limit(Q, <<"delivery-limit">>)
    end;
delivery_limit(_, _) -> null.

weight(Row) ->
    {is_map_key(holders, Row) orelse is_map_key(redeliver_rate, Row),
     lists:sum(maps:values(maps:with([ready, unacknowledged, publish_rate], Row)))}.

policy_name(Q) ->
    case amqqueue:get_policy(Q) of [_ | _] = Policy -> text(proplists:get_value(name, Policy)); _ -> null end.

policies(Queues) ->
    [#{vhost => text(VHost), name => text(Name), priority => Priority, definition => maps:from_list(Definition)}
        || [_ | _] = Policy <- lists:usort([amqqueue:get_policy(Q) || Q <- Queues]),
           #{vhost := VHost, name := Name, priority := Priority, definition := Given} <- [maps:from_list(Policy)],
           Definition <- [rabbit_data_coercion:to_proplist(Given)]].

%% Exchanges: those that have dropped messages.

exchanges(ByResource, Readings) ->
    Nodes = [Node || {Node, _} <- Readings],
    Dropping = [{Name, Drops} || {{Name, dropped}, Counted} <- maps:to_list(ByResource),
        [_ | _] = Drops <- [without_replies(Name, Counted, Readings)]],
    Subscribed = maps:from_keys([Name || Dropping =/= [], {ok, Names}
        <- erpc:multicall(Nodes, rmqcluster_meter, knows_subscriber, [[Name || {Name, _} <- Dropping]], 2000),
        Name <- Names], true),
    largest(rows_max(), fun(#{had_subscriber := Had, drop_rate := Rate}) -> {Had, Rate} end,
        [#{vhost => text(VHost), name => text(Exchange), drop_rate => total(Drops), publishers => shares(3, Drops),
           had_subscriber => Exchange =:= <<>> orelse is_map_key(Name, Subscribed)}
            || {{resource, VHost, _, Exchange} = Name, Drops} <- Dropping]).

%% Before 4.2, each direct reply counts as dropped by the default exchange. Only a client that receives can be replying.
without_replies({resource, _, _, <<>>}, Drops, Readings) ->
    case rabbit_feature_flags:is_enabled('rabbitmq_4.2.0', non_blocking) of
        true -> Drops;
        _ ->
            Receivers = maps:from_keys([Host || {_, #{clients := #{receivers := Own}}} <- Readings, Host <- Own], true),
            [Drop || {{Account, Address, _}, _} = Drop <- Drops, not is_map_key({Account, Address}, Receivers)]
    end;
without_replies(_, Drops, _) -> Drops.

%% Clients: a row for each account and address. Beyond the busiest, an account's addresses share one row.

clients(Readings, Open, Flows) ->
    Fields = #{published => publish_rate, delivered => deliver_rate,
               connections_opened => connect_rate, channels_opened => channel_rate},
    Amounts = [{Client, Measure, Count} || {_, {Client, _, Measure}, Count} <- Open]
        ++ [{Client, Field, Rate} || {{_, Measure, {_, _, _} = Client}, Rate} <- Flows, #{Measure := Field} <- [Fields]]
        ++ [{Client, map_get(Measure, Fields), Count / Seconds}
            || {_, #{clients := #{opened := Own}, seconds := Seconds}} <- Readings,
               Seconds =/= null, {{Client, Measure}, Count} <- maps:to_list(Own)],
    Weight = fun({_, Own}) -> lists:sum([urgency(Field) * Amount || {_, Field, Amount} <- Own]) end,
    ByAddress = grouped([{{Account, Address}, Amount} || {{Account, Address, _}, _, _} = Amount <- Amounts]),
    Busiest = largest(rows_max(), Weight, maps:to_list(ByAddress)),
    Others = grouped([{{Account, null}, Amount}
        || {{Account, _}, Own} <- maps:to_list(maps:without([Key || {Key, _} <- Busiest], ByAddress)), Amount <- Own]),
    [client(Key, Own) || {Key, Own} <- Busiest ++ largest(rows_max(), Weight, maps:to_list(Others))].

urgency(Field) -> maps:get(Field, #{connect_rate => 100, channel_rate => 100, connections => 1, channels => 1}, 0.01).

client({Account, Address}, Amounts) ->
    Main = fun(Field) -> shares(1, [{Client, Amount} || {Client, What, Amount} <- Amounts, What =:= Field]) end,
    Sums = sums([{Field, Amount} || {_, Field, Amount} <- Amounts]),
    Sums#{account => Account, address => Address, is_worker => is_worker(Account), main_connections => maps:from_list(
        [{Field, Name} || Field <- [connections, channels, connect_rate, channel_rate],
            [_, _, Name, Amount] <- Main(Field), Name =/= <<>>, 2 * Amount > map_get(Field, Sums)])}.

is_worker(Account) ->
    true =:= attempt(fun() ->
        {ok, User} = rabbit_auth_backend_internal:lookup_user(Account),
        lists:member(<<"worker">>, [text(Tag) || Tag <- internal_user:get_tags(User)])
    end).

%% Limits: those of which at least half is used, each with its largest user.

limits(Readings, Open) ->
    Scopes = grouped([{Scope, {host_of(Client), Count}}
        || {Node, {{Account, _, _} = Client, VHost, Measure}, Count} <- Open,
           Scope <- [{account, Account, Measure}, {vhost, VHost, Measure}, {member, Node, Measure}]]),
    Shared = [{Scope, Name, Measure, Users, attempt(fun() -> limit_of(Key, Readings) end)}
        || {{Scope, Name, Measure} = Key, Users} <- maps:to_list(Scopes)],
    Own = [{connection, <<>>, channels, [{Client, Count}], Limit}
        || {_, #{clients := #{crowded := Crowded}}} <- Readings, {Client, Count, Limit} <- Crowded],
    largest(rows_max(), fun(#{used := Used, limit := Limit}) -> {Limit >= 10, Used / Limit} end,
        [#{scope => Scope, name => text(Name), measure => Measure, used => total(Users), limit => Limit,
           users => shares(1, Users)} || {Scope, Name, Measure, Users, Limit} <- Shared ++ Own,
            is_integer(Limit), Limit > 0, 2 * total(Users) >= Limit]).

limit_of({account, Account, Measure}, _) ->
    map_get(<<"max-", (atom_to_binary(Measure))/binary>>, rabbit_auth_backend_internal:get_user_limits(Account));
limit_of({vhost, VHost, connections}, _) -> element(2, rabbit_vhost_limit:connection_limit(VHost));
limit_of({member, Node, connections}, Readings) ->
    map_get(connection_max, map_get(clients, proplists:get_value(Node, Readings)));
limit_of(_, _) -> null.

%% Links: those that are down. A shovel runs on one member, and may have left an old status on another. An upstream
%% has a link for each exchange and queue.

links(Readings, Running) ->
    States = grouped([{Shovel, {<<>>, <<>>}} || Shovel <- rmqcluster_meter_links:defined_shovels()]
        ++ [{Link, {<<"one of its links does not exist">>, <<>>}} || Link <- absent_links(Readings, Running)]
        ++ [Link || {_, #{links := Links}} <- Readings, Link <- Links]),
    lists:sublist([#{type => Type, vhost => VHost, name => Name, reason => Reason, reply => Reply}
        || {{Type, VHost, Name}, Own} <- lists:sort(maps:to_list(States)),
           [_ | _] = Reasons <- [[State || State <- Own, State =/= running]], {Reason, Reply} <- [lists:max(Reasons)],
           Type =:= federation orelse not lists:member(running, Own)], rows_max()).

%% A link may run on any member, so it is absent only if all have answered.
absent_links(Readings, Running) ->
    Answers = [Links || {_, #{links := Links}} <- Readings],
    case length(Answers) =:= length(Running) andalso attempt(fun rmqcluster_meter_links:defined_federation_links/0) of
        [_ | _] = Defined -> Defined -- [Link || {Link, _} <- lists:append(Answers)];
        _ -> []
    end.
