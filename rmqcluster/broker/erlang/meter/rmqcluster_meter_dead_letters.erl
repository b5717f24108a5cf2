%% The part of the meter that counts this broker's dead letters, and finds out why a queue holds some back.
%%
%% With the strategy at-least-once, a quorum queue keeps each dead letter until its targets have confirmed it. A worker
%% process forwards them, in batches, so a batch of undeliverable ones holds up all others.
-module(rmqcluster_meter_dead_letters).
-export([totals/1, since/2, with_blockages/2]).
-import(rmqcluster_meter_tools, [now_ms/0, attempt/1, setting/2]).

asking_ms() -> 1000.  % for all workers together

reasons() ->
    #{messages_dead_lettered_rejected_total => rejected, messages_dead_lettered_expired_total => expired,
      messages_dead_lettered_maxlen_total => maxlen, messages_dead_lettered_delivery_limit_total => delivery_limit}.

%% Returns how many messages this broker has dead-lettered, by {QueueType, Strategy, Reason}. RabbitMQ does not count
%% them by queue. A counter's labels are a list before 4.2, and a map from then on.
totals(GlobalCounters) ->
    Types = #{rabbit_classic_queue => classic, rabbit_quorum_queue => quorum},
    maps:from_list([{{Type, Strategy, Reason}, Count} || {Labels, Counters} <- maps:to_list(GlobalCounters),
        #{queue_type := Module, dead_letter_strategy := Strategy} <- [rabbit_data_coercion:to_map(Labels)],
        #{Module := Type} <- [Types], {Counter, Reason} <- maps:to_list(reasons()),
        #{Counter := Count} <- [Counters]]).

%% Returns the fields of a `DeadLetterCount` for each of the Totals that has risen since Earlier.
since(Earlier, Totals) ->
    [#{type => Type, strategy => Strategy, reason => Reason, count => Count}
        || {{Type, Strategy, Reason} = Key, Total} <- maps:to_list(Totals),
           Count <- [Total - maps:get(Key, Earlier, Total)], Count > 0].

%% Adds `held_at` to the probes of the queues whose oldest dead letter was there at the Earlier ones too.
with_blockages(Probes, Earlier) ->
    Until = now_ms() + asking_ms(),
    maps:merge(Probes, maps:from_list([{Name, Probe#{held_at => Blockage}}
        || {Name, #{oldest_dead_letter := {Worker, _} = Oldest} = Probe} <- maps:to_list(Probes),
           #{Name := #{oldest_dead_letter := OldestBefore} = Before} <- [Earlier], OldestBefore =:= Oldest,
           {ok, Queue} <- [rabbit_amqqueue:lookup(Name)], setting(Queue, <<"dead-letter-exchange">>) =/= [],
           #{} = Blockage <- [blockage(Queue, Worker, Before, Until)]])).

%% Returns the fields of the `DeadEnd` at which the queue's oldest dead letter waits. If the worker does not answer,
%% its last answer stands. It waits for a quorum queue to which it sends for the first time.
%% Returns `none` if a route has been added since the worker's last attempt, which may be minutes old.
blockage(Queue, Worker, Before, Until) ->
    Finding = case rmqcluster_meter_routes:has_exchange(Queue) of
        false -> #{cause => no_exchange};
        true -> now_ms() < Until andalso attempt(fun() -> last_attempt(Worker) end)
    end,
    case {Finding, Before} of
        {#{cause := no_route, keys := Keys}, _} ->
            case attempt(fun() -> rmqcluster_meter_routes:reach_queues(Queue, Keys) end) of
                true -> none;
                _ -> rmqcluster_meter_routes:dead_end(Queue, Finding)
            end;
        {#{}, _} -> rmqcluster_meter_routes:dead_end(Queue, Finding);
        {_, #{held_at := #{cause := Cause} = Last}} when Cause =/= no_exchange -> Last;
        _ -> rmqcluster_meter_routes:dead_end(Queue, #{cause => unknown})
    end.

%% Asks the worker why its oldest dead letter did not arrive, and which routing keys have the same fate.
last_attempt(Worker) ->
    {status, _, _, [_, _, _, _, Sections]} = sys:get_status(Worker, 250),
    [#{pendings := Pending, logged := Logged, routing_key := FixedKey}] =
        [State || {data, [{"State", State}]} <- Sections],
    Cycling = [Name || {cycle, [Name | _]} <- maps:keys(Logged)],
    [{Oldest, _} | _] = Fates = [{fate(Letter, Cycling), Keys}
        || {_, #{original_routing_keys := Keys} = Letter} <- lists:sort(maps:to_list(Pending))],
    Oldest#{keys => case FixedKey of
        undefined -> [Key || {Fate, [Key | _]} <- Fates, Fate =:= Oldest];
        _ -> [FixedKey]
    end}.

%% Tells what keeps one dead letter back. Cycling names the queues to which the worker has refused to send any back.
fate(#{rejected := [{resource, _, _, Target} | _]}, _) -> #{cause => full, target => Target};
fate(#{unsettled := Unconfirmed, reason := Reason}, Cycling) ->
    Refused = [Name || Reason =/= rejected, Name <- Cycling],
    case {[Name || {resource, _, _, Name} <- Unconfirmed] -- Refused, Refused} of
        {[Target | _], _} -> #{cause => unavailable, target => Target};
        {[], [Target | _]} -> #{cause => cycle, target => Target};
        {[], []} -> #{cause => no_route}
    end.
