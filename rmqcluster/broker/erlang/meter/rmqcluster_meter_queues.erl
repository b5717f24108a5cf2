%% The part of the meter that reports on the queues that this broker leads: what waits in them, who holds their
%% unacknowledged messages, and for how long.
%%
%% No function of RabbitMQ reports which messages a consumer holds, so this module "probes" each queue that has
%% messages: it reads the queue's own state.
-module(rmqcluster_meter_queues).
-export([read/2]).
-import(rmqcluster_meter_tools, [now_ms/0, attempt/1, grouped/1, largest/3, setting/2, limit/2, query_replica/2]).

probing_ms() -> 4000.  % for all queues together; the rest stay unprobed
weighed_max() -> 20.  % queues whose size on disk is measured: those with the oldest held messages
counted_readings() -> 3.  % dead letters are counted over this many, since their queue shows the loss only later

%% Returns {Reading, NextState}. Room is the state of rmqcluster_meter_room, and Before this module's previous state.
read(Room, Before) ->
    Until = now_ms() + probing_ms(),
    EarlierProbes = maps:get(probes, Before, #{}),
    {Empty, Filled} = lists:partition(fun(Row) -> element(4, Row) =:= 0 end, ets:tab2list(queue_coarse_metrics)),
    Led = [{Name, Queue, Ready, Unacked} || {Name, Ready, Unacked, _, _} <- Filled,
        {ok, Queue} <- [rabbit_amqqueue:lookup(Name)], leads(Queue)],
    Answers = maps:from_list([{Name, Probe} || {Name, Queue, Ready, Unacked} <- Led, now_ms() < Until,
        #{} = Probe
            <- [attempt(fun() ->
                probe(amqqueue:get_type(Queue), Queue, Ready, Unacked, maps:get(Name, EarlierProbes, #{})) end)]]),
    Probes = rmqcluster_meter_dead_letters:with_blockages(Answers, EarlierProbes),
    Unprobed = maps:from_list([{Name, true} || {Name, _, _, _} <- Led, not is_map_key(Name, Probes)]),
    Holds = holds(Probes, Unprobed, maps:get(holds, Before, #{})),
    Holders = grouped([{Name, holder(Pid, Hold)} || {{Pid, Name}, #{client := _} = Hold} <- maps:to_list(Holds)]),
    Weighed = largest(weighed_max(), fun(Name) -> longest(map_get(Name, Holders)) end, maps:keys(Holders)),
    Row = fun(Name, Queue, Ready, Unacked) ->
        ProbeFields = maps:with([deliveries, head_expires, lowest_moves, held_dead_letters, held_at],
            maps:get(Name, Probes, #{})),
        Bytes = case lists:member(Name, Weighed) of
            true -> rmqcluster_meter_room:disk_bytes(Queue, Room);
            false -> null
        end,
        ProbeFields#{ready => Ready, unacknowledged => Unacked, is_probed => is_map_key(Name, Probes),
               disk_bytes => Bytes, is_full => is_full(Queue, Ready + held_back(Name)),
               holders => largest(3, fun(#{silent_seconds := Silent, held_seconds := Age}) -> Silent + Age end,
                   maps:get(Name, Holders, []))}
    end,
    Totals = rmqcluster_meter_dead_letters:totals(global_counters()),
    [LastTotals | _] = EarlierTotals = maps:get(totals, Before, [Totals]),
    DroppedAtLimit = [Count || #{strategy := disabled, reason := delivery_limit, count := Count}
        <- rmqcluster_meter_dead_letters:since(LastTotals, Totals)],
    Reading = #{filled => maps:from_list([{Name, Row(Name, Queue, Ready, Unacked)}
                    || {Name, Queue, Ready, Unacked} <- Led]),
                empty => [element(1, Counts) || Counts <- Empty],
                consumers => consumer_counts(),
                dropped_at_limit => lists:sum(DroppedAtLimit),
                dead_lettered => rmqcluster_meter_dead_letters:since(lists:last(EarlierTotals), Totals)},
    NextTotals = lists:sublist([Totals | EarlierTotals], counted_readings()),
    {Reading, #{probes => Probes, holds => Holds, totals => NextTotals}}.

%% Counts the consumers on this broker, by queue.
consumer_counts() ->
    Row = {{'$1', '_', '_'}, '_', '_', '_', '_', '_', '_'},
    rmqcluster_meter_tools:sums(ets:select(consumer_created, [{Row, [], [{{'$1', 1}}]}])).

%% Tells whether this broker has the queue's leader or, for a classic queue, its process.
leads(Queue) ->
    case amqqueue:get_pid(Queue) of
        {Server, _} -> attempt(fun() -> ets:lookup_element(ra_state, Server, 2) end) =:= leader;
        Pid -> is_pid(Pid) andalso node(Pid) =:= node()
    end.

global_counters() ->
    try seshat:counters(rabbit_global_counters) catch error:undef -> seshat:overview(rabbit_global_counters) end.

%% Counts the dead letters and delayed retries that a quorum queue keeps. They count towards its limits.
held_back(Name) ->
    lists:sum([max(0, Total - Ready - Unacked)
        || {_, Ready, Unacked, Total, _} <- ets:lookup(queue_coarse_metrics, Name)]).

%% Tells whether a queue of this length has no room for another message of its average size.
is_full(_, 0) -> false;
is_full(Queue, Length) ->
    Length >= limit(Queue, <<"max-length">>) orelse case limit(Queue, <<"max-length-bytes">>) of
        null -> false;
        BytesMax -> true =:= attempt(fun() ->
            Statistics = ets:lookup_element(queue_metrics, amqqueue:get_name(Queue), 2),
            Bytes = proplists:get_value(message_bytes_ready, Statistics)
                + proplists:get_value(message_bytes_dlx, Statistics, 0),
            Bytes * (Length + 1) / Length > BytesMax
        end)
    end.

%% Reads a queue's state, and returns a map. Its `held` lists {Process, Count, Oldest} for each process that holds
%% messages. Oldest identifies its oldest delivery, and stays the same until that is settled.
probe(rabbit_quorum_queue, Queue, _, _, _) -> query_replica(element(1, amqqueue:get_pid(Queue)), fun probe_quorum/1);
probe(rabbit_classic_queue, Queue, Ready, Unacknowledged, Earlier) ->
    Held = case Unacknowledged of 0 -> []; _ -> classic_deliveries(amqqueue:get_pid(Queue)) end,
    Expires = case Earlier of
        #{ready := Ready, head_expires := LastAnswer} -> LastAnswer;  % do not wake an idle queue
        _ -> Ready > 0 andalso setting(Queue, <<"dead-letter-exchange">>) =/= []
            andalso head_expires(amqqueue:get_pid(Queue))
    end,
    (follow_lowest(Held, Earlier))#{ready => Ready, head_expires => Expires,
        held => [{Pid, length(Ids), hd(Ids)} || {Pid, Ids} <- Held]};
probe(_, _, _, _, _) -> #{held => []}.

%% Probes the state of a quorum queue's state machine, inside its replica.
probe_quorum(State) ->
    CheckedOut = [{Pid, {Key, Messages}}
        || {Key, Pid, Messages} <- rmqcluster_fifo:consumers(State), map_size(Messages) > 0],
    Held = [{Pid, lists:sum([map_size(Messages) || {_, Messages} <- OfProcess]),
             lists:min([{Key, lists:min(maps:keys(Messages))} || {Key, Messages} <- OfProcess])}
        || {Pid, OfProcess} <- maps:to_list(grouped(CheckedOut))],
    Next = [Message || [Message] <- [attempt(fun() -> rmqcluster_fifo:next(1, State) end)]],
    Returns = [rmqcluster_fifo:returns(Message)
        || Message <- Next ++ [HeldMessage || {_, {_, Messages}} <- CheckedOut, HeldMessage <- maps:values(Messages)]],
    {DeadLetters, OldestDeadLetter} = rmqcluster_fifo:dead_letters(State),
    #{held => Held, deliveries => lists:max([0 | Returns]),
      head_expires => lists:any(fun(Message) -> is_integer(rmqcluster_fifo:expiry(Message)) end, Next),
      held_dead_letters => DeadLetters, oldest_dead_letter => OldestDeadLetter}.

%% Returns {Process, Ids} for each process that holds messages of a classic queue, with the ids in order of delivery.
classic_deliveries(Queue) ->
    {dictionary, Entries} = process_info(Queue, dictionary),
    [{Pid, Ids} || {{ch, Pid}, Record} <- Entries, [_ | _] = Ids <- [delivery_ids(element(4, Record))]].

delivery_ids(Tags) -> [element(1, Tag) || Tag <- lqueue:to_list(Tags)].

%% Follows the held message with the lowest id, and counts in `lowest_moves` how often it was delivered again.
%% A classic queue counts no deliveries. But a message keeps its id, and only a new delivery can move it to another
%% consumer, or behind newer messages.
follow_lowest([], _) -> #{};
follow_lowest(Held, Earlier) ->
    {Id, Pid, Ids} = lists:min([{lists:min(HolderIds), Holder, HolderIds} || {Holder, HolderIds} <- Held]),
    Ahead = lists:max([Id | lists:takewhile(fun(Other) -> Other =/= Id end, Ids)]),
    Moves = case Earlier of
        #{lowest := {Id, Pid, AheadBefore}, lowest_moves := Count} when Ahead =< AheadBefore -> Count;
        #{lowest := {Id, _, _}, lowest_moves := Count} -> Count + 1;
        _ -> 0
    end,
    #{lowest => {Id, Pid, Ahead}, lowest_moves => Moves}.

%% Tells whether a classic queue's first messages have an expiry time. The check runs in the queue's own process, so
%% that its messages are not copied. It answers with an exception, after which `sys` leaves the state unchanged.
head_expires(Queue) ->
    try sys:replace_state(Queue, fun(State) -> throw({expires, has_expiry(State)}) end, 500)
    catch error:{callback_failed, _, {throw, {expires, Expires}}} -> Expires end.

%% Searches a classic queue's state for a message with an expiry time. Of each list of messages, only the first counts.
has_expiry({message_properties, Expiry, _, _}) -> is_integer(Expiry);
has_expiry(Tuple) when is_tuple(Tuple) -> lists:any(fun has_expiry/1, tuple_to_list(Tuple));
has_expiry([{Priority, _} = Backing | Others]) when is_integer(Priority) ->
    has_expiry(Backing) orelse has_expiry(Others);
has_expiry([First | _]) -> has_expiry(First);
has_expiry(_) -> false.

%% Returns the holds by {Process, Queue}. A hold has the process's oldest delivery, since when it has been the oldest,
%% and when the process last settled a message. Only a process whose oldest delivery was there at the last reading too
%% is asked for its client. The holds of queues that were not probed stay as they were.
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
            {#{Key := {_, Settled, _}}, #{settled := SettledBefore}} when Settled =/= SettledBefore ->
                Hold#{settled := Settled, settled_at := Now};
            {#{Key := {Client, Settled, IsChannel}}, _} ->
                Hold#{client => Client, settled => Settled, is_channel => IsChannel};
            _ -> Hold
        end
    end,
    OfUnprobed = maps:filter(fun({_, Name}, _) -> is_map_key(Name, Unprobed) end, Before),
    maps:merge(OfUnprobed, maps:map(Update, maps:from_list(Holds))).

%% Converts a hold to the fields of `MessageHolder`.
holder(Pid, #{client := Client, count := Count, oldest := Oldest, held_at := HeldAt, settled_at := SettledAt,
              is_channel := IsChannel}) ->
    #{id => integer_to_binary(erlang:phash2({node(Pid), Pid, Oldest})), messages => Count, is_channel => IsChannel,
      client => case Client of null -> null; _ -> tuple_to_list(Client) end,
      held_seconds => (now_ms() - HeldAt) div 1000, silent_seconds => (now_ms() - SettledAt) div 1000}.

longest(Holders) -> lists:max([Seconds || #{held_seconds := Seconds} <- Holders]).
