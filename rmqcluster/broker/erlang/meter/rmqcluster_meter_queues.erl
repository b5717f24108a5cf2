%% The queues that this broker leads: what waits in them, who holds their messages, and for how long.
%%
%% No function of RabbitMQ reports which messages a consumer holds, so this reads the queues' own state.
-module(rmqcluster_meter_queues).
-export([read/2]).
-import(rmqcluster_meter_tools, [now_ms/0, attempt/1, grouped/1, largest/3, setting/2, query_replica/2]).

probing_ms() -> 4000.
weighed_max() -> 20.

read(Room, Before) ->
    Until = now_ms() + probing_ms(),
    Earlier = maps:get(probes, Before, #{}),
    {Empty, Filled} = lists:partition(fun(Row) -> element(4, Row) =:= 0 end, ets:tab2list(queue_coarse_metrics)),
    Led = [{Name, Q, Ready, Held} || {Name, Ready, Held, _, _} <- Filled,
        {ok, Q} <- [rabbit_amqqueue:lookup(Name)], leads(Q)],
    Probes = maps:from_list([{Name, Probe} || {Name, Q, Ready, Held} <- Led, now_ms() < Until,
        #{} = Probe
            <- [attempt(fun() -> probe(amqqueue:get_type(Q), Q, Ready, Held, maps:get(Name, Earlier, #{})) end)]]),
    Unprobed = maps:from_list([{Name, true} || {Name, _, _, _} <- Led, not is_map_key(Name, Probes)]),
    Holds = holds(Probes, Unprobed, maps:get(holds, Before, #{})),
    Holders = grouped([{Name, holder(Pid, Hold)} || {{Pid, Name}, #{client := _} = Hold} <- maps:to_list(Holds)]),
    Weighed = largest(weighed_max(), fun(Name) -> longest(map_get(Name, Holders)) end, maps:keys(Holders)),
    Row = fun(Name, Q, Ready, Held) ->
        Shown = maps:with([deliveries, head_expires, lowest_moves], maps:get(Name, Probes, #{})),
        Bytes = case lists:member(Name, Weighed) of
            true -> rmqcluster_meter_room:disk_bytes(Q, Room);
            false -> null
        end,
        Shown#{ready => Ready, unacknowledged => Held, is_probed => is_map_key(Name, Probes), disk_bytes => Bytes,
               holders => largest(3, fun(#{silent_seconds := Silent, held_seconds := Age}) -> Silent + Age end,
                   maps:get(Name, Holders, []))}
    end,
    Dropped = dropped_at_delivery_limit(),
    Reading = #{filled => maps:from_list([{Name, Row(Name, Q, Ready, Held)} || {Name, Q, Ready, Held} <- Led]),
                empty => [element(1, Counts) || Counts <- Empty],
                consumers => consumer_counts(),
                dropped => max(0, Dropped - maps:get(dropped, Before, Dropped))},
    {Reading, #{probes => Probes, holds => Holds, dropped => Dropped}}.

consumer_counts() ->
    Row = {{'$1', '_', '_'}, '_', '_', '_', '_', '_', '_'},
    rmqcluster_meter_tools:sums(ets:select(consumer_created, [{Row, [], [{{'$1', 1}}]}])).

leads(Q) ->
    case amqqueue:get_pid(Q) of
        {Server, _} -> attempt(fun() -> ets:lookup_element(ra_state, Server, 2) end) =:= leader;
        Pid -> is_pid(Pid) andalso node(Pid) =:= node()
    end.

%% RabbitMQ counts these for the whole broker only. Labels are a list before 4.2, and a map from then on.
dropped_at_delivery_limit() ->
    [Count] = [Count || {Labels, #{messages_dead_lettered_delivery_limit_total := Count}}
        <- maps:to_list(global_counters()),
        lists:member({dead_letter_strategy, disabled}, if is_map(Labels) -> maps:to_list(Labels); true -> Labels end)],
    Count.

global_counters() ->
    try seshat:counters(rabbit_global_counters) catch error:undef -> seshat:overview(rabbit_global_counters) end.

%% `held`: {Process, Count, Oldest}, where Oldest stays the same while that delivery is not settled.

probe(rabbit_quorum_queue, Q, _, _, _) -> query_replica(element(1, amqqueue:get_pid(Q)), fun probe_quorum/1);
probe(rabbit_classic_queue, Q, Ready, Unacknowledged, Earlier) ->
    Held = case Unacknowledged of 0 -> []; _ -> classic_deliveries(amqqueue:get_pid(Q)) end,
    Expires = case Earlier of
        #{ready := Ready, head_expires := Known} -> Known;  % an idle queue is not woken
        _ -> Ready > 0 andalso setting(Q, <<"dead-letter-exchange">>) =/= [] andalso head_expires(amqqueue:get_pid(Q))
    end,
    (follow_lowest(Held, Earlier))#{ready => Ready, head_expires => Expires,
        held => [{Pid, length(Ids), hd(Ids)} || {Pid, Ids} <- Held]};
probe(_, _, _, _, _) -> #{held => []}.

probe_quorum(State) ->
    Consumers = [{Key, Consumer} || Map <- tuple_to_list(State), is_map(Map), {Key, Consumer} <- maps:to_list(Map),
        is_tuple(Consumer), element(1, Consumer) =:= consumer, map_size(element(5, Consumer)) > 0],
    Taken = [{element(3, element(2, Consumer)), {Key, element(5, Consumer)}} || {Key, Consumer} <- Consumers],
    Held = [{Pid, lists:sum([map_size(Messages) || {_, Messages} <- Own]),
             lists:min([{Key, lists:min(maps:keys(Messages))} || {Key, Messages} <- Own])}
        || {Pid, Own} <- maps:to_list(grouped(Taken))],
    true = lists:sum([Count || {_, Count, _} <- Held]) =:= rabbit_fifo:query_messages_checked_out(State),
    Next = [Message || {ok, Message} <- [attempt(fun() -> rabbit_fifo:query_peek(1, State) end)]],
    Returns = [returns(Message) || Message <- Next ++ [M || {_, {_, Messages}} <- Taken, M <- maps:values(Messages)]],
    #{held => Held, deliveries => lists:max([0 | Returns]), head_expires => lists:any(fun expires/1, Next)}.

returns({_Timeout, Message}) -> returns(Message);
returns([_ | #{acquired_count := Count}]) -> Count;
returns([_ | #{delivery_count := Count}]) -> Count;
returns(_) -> 0.

expires([_ | #{expiry := Expiry}]) -> is_integer(Expiry);
expires([_, _Size | Expiry]) -> is_integer(Expiry);
expires(_) -> false.

%% The ids of the messages that each process holds, in the order of their delivery.
classic_deliveries(Queue) ->
    {dictionary, Entries} = process_info(Queue, dictionary),
    [{Pid, Ids} || {{ch, Pid}, Record} <- Entries, [_ | _] = Ids <- [delivery_ids(element(4, Record))]].

delivery_ids(Tags) -> [element(1, Tag) || Tag <- lqueue:to_list(Tags)].

%% A classic queue counts no deliveries. But a message keeps its id, and only a new delivery can move it to another
%% consumer, or behind other messages.
follow_lowest([], _) -> #{};
follow_lowest(Held, Earlier) ->
    {Id, Pid, Ids} = lists:min([{lists:min(Own), Holder, Own} || {Holder, Own} <- Held]),
    Ahead = lists:max([Id | lists:takewhile(fun(Other) -> Other =/= Id end, Ids)]),
    Moves = case Earlier of
        #{lowest := {Id, Pid, AheadBefore}, lowest_moves := Count} when Ahead =< AheadBefore -> Count;
        #{lowest := {Id, _, _}, lowest_moves := Count} -> Count + 1;
        _ -> 0
    end,
    #{lowest => {Id, Pid, Ahead}, lowest_moves => Moves}.

%% In the queue's own process, so that its messages are not copied. After an exception, `sys` keeps the state as it is.
head_expires(Queue) ->
    try sys:replace_state(Queue, fun(State) -> throw({expires, has_expiry(State)}) end, 500)
    catch error:{callback_failed, _, {throw, {expires, Expires}}} -> Expires end.

has_expiry({message_properties, Expiry, _, _}) -> is_integer(Expiry);
has_expiry(Tuple) when is_tuple(Tuple) -> lists:any(fun has_expiry/1, tuple_to_list(Tuple));
has_expiry([{Priority, _} = Backing | Others]) when is_integer(Priority) ->
    has_expiry(Backing) orelse has_expiry(Others);
has_expiry([First | _]) -> has_expiry(First);
has_expiry(_) -> false.

%% By {Process, Queue}. Only those whose oldest delivery was there at the last reading too are asked who they are.
holds(Probes, Unprobed, Before) ->
    Now = now_ms(),
    Holds = [{{Pid, Name}, case Before of
            #{{Pid, Name} := #{oldest := Oldest} = Hold} -> Hold#{count := Count};
            _ -> #{oldest => Oldest, count => Count, held_at => Now, settled_at => Now}
        end} || {Name, #{held := Held}} <- maps:to_list(Probes), {Pid, Count, Oldest} <- Held],
    Lasting = grouped([{node(Pid), Key} || {{Pid, _} = Key, #{held_at := At}} <- Holds, At < Now]),
    Described = maps:from_list([Pair || {Node, Keys} <- maps:to_list(Lasting), lists:member(Node, [node() | nodes()]),
        [_ | _] = Pairs
            <- [attempt(fun() -> erpc:call(Node, rmqcluster_meter_clients, describe_holders, [Keys], 1000) end)],
        Pair <- Pairs]),
    Update = fun(Key, Hold) ->
        case {Described, Hold} of
            {#{Key := {_, Settled}}, #{settled := Other}} when Settled =/= Other ->
                Hold#{settled := Settled, settled_at := Now};
            {#{Key := {Client, Settled}}, _} -> Hold#{client => Client, settled => Settled};
            _ -> Hold
        end
    end,
    Unknown = maps:filter(fun({_, Name}, _) -> is_map_key(Name, Unprobed) end, Before),
    maps:merge(Unknown, maps:map(Update, maps:from_list(Holds))).

holder(Pid, #{client := Client, count := Count, oldest := Oldest, held_at := HeldAt, settled_at := SettledAt}) ->
    #{id => integer_to_binary(erlang:phash2({node(Pid), Pid, Oldest})), messages => Count,
      client => case Client of null -> null; _ -> tuple_to_list(Client) end,
      held_seconds => (now_ms() - HeldAt) div 1000, silent_seconds => (now_ms() - SettledAt) div 1000}.

longest(Holders) -> lists:max([Seconds || #{held_seconds := Seconds} <- Holders]).
