%% Keeps dead letters moving from the queues to which shared/rmqcluster_dead_letters.erl has added its arguments. Each
%% has a *worker* on its leader's member, which sends them in batches. It would hold one that has no route for ever, and
%% try one that was refused again only after three minutes. All others would wait behind them.
%%
%% So a process on each member visits the workers that have been busy, and changes their state. A dead letter without a
%% route, or for a full queue, fares as it would without the arguments. One for a queue that is away is tried again.
-module(rmqcluster_sweeper).
-export([start/0]).

%% The records of `rabbit_fifo_dlx_worker`, in RabbitMQ 4.3 and 4.4.
-record(state, {queue_ref, monitor_ref, exchange_ref, routing_key, dlx_client_state, queue_type_state, pendings,
                settled_ids, next_out_seq, settle_timeout, timer, logged}).
-record(pending, {consumed_msg_id, delivery, reason, original_routing_keys, unsettled, rejected, settled, publish_count,
                  last_published_at, consumed_at}).

round_ms() -> 200.
hurry_ms() -> 2.
answer_ms() -> 100.

start() ->
    spawn(fun() ->
        true = group_leader(whereis(init), self()),
        (catch register(rmqcluster_sweeper, self())) =:= true andalso rounds(#{})
    end).

%% Visited has each worker's reductions after its last visit, or `due`.
rounds(Visited) ->
    Until = erlang:monotonic_time(millisecond) + round_ms(),
    Workers = try supervisor:which_children(rabbit_fifo_dlx_sup) catch exit:_ -> [] end,
    Outcomes = [{Worker, case maps:get(Worker, Visited, due) =:= reductions(Worker) of
                             true -> idle;
                             false -> visit(Worker)
                         end} || {_, Worker, _, _} <- Workers, is_pid(Worker)],
    Next = maps:from_list([{Worker, case Outcome of idle -> reductions(Worker); _ -> due end}
                           || {Worker, Outcome} <- Outcomes]),
    hurry([Worker || {Worker, swept} <- Outcomes], Until),
    rounds(Next).

%% Where some dead letters were swept away, the next may have arrived a moment later.
hurry(Workers, Until) ->
    case {Workers, Until - erlang:monotonic_time(millisecond)} of
        {[_ | _], Left} when Left > 0 ->
            timer:sleep(hurry_ms()),
            lists:foreach(fun visit/1, Workers),
            hurry(Workers, Until);
        {_, Left} -> timer:sleep(max(hurry_ms(), Left))
    end.

reductions(Worker) -> process_info(Worker, reductions).

%% Returns `idle`, `swept`, or `busy` if the worker has to be visited again.
visit(Worker) ->
    Alias = alias(),
    _ = (catch sys:replace_state(Worker, fun(State) -> swept(State, Alias) end, answer_ms())),
    unalias(Alias),
    receive {Alias, Outcome} -> Outcome after 0 -> busy end.

%% Runs in the worker.
swept(#state{queue_ref = Resource, pendings = Pendings, settled_ids = Settled} = State, Alias) ->
    {ok, Queue} = rabbit_amqqueue:lookup(Resource),
    case rmqcluster_untyped:added(Queue) of
        [] -> Alias ! {Alias, idle}, State;
        _ ->
            look_after(Queue, Pendings),
            Kept = maps:filtermap(fun(_, Pending) -> kept(Pending) end, Pendings),
            Ended = [Id || #pending{consumed_msg_id = Id} <- maps:values(maps:without(maps:keys(Kept), Pendings))],
            %% This event has the worker send what is due, and tell the queue what is settled.
            Kept =:= Pendings orelse gen_server:cast(self(), {dlx_event, self(), lookup_topology}),
            Alias ! {Alias, if Ended =/= [] -> swept; map_size(Kept) > 0 -> busy; true -> idle end},
            State#state{pendings = Kept, settled_ids = Ended ++ Settled}
    end.

look_after(Queue, Pendings) ->
    %% When the worker is stopped, it is to send what it has been given first.
    IsFirstVisit = not process_flag(trap_exit, true),
    %% A restore may have created its queue under other policies, or one may have come while it held dead letters.
    (IsFirstVisit orelse map_size(Pendings) =:= 0)
        andalso spawn(fun() -> catch rmqcluster_dead_letters:withdraw_for(Queue) end),
    %% The queue's dead letters would be deleted with it.
    map_size(Pendings) > 0 andalso rmqcluster_expiry:expires(Queue) andalso rmqcluster_expiry:postpone(Queue).

%% Returns `false` if the dead letter has ended, and otherwise keeps or changes it, for maps:filtermap/2.
kept(#pending{unsettled = [_ | _]}) -> true;
kept(#pending{publish_count = 0}) -> false;
kept(#pending{rejected = Rejected, delivery = Message} = Pending) ->
    Full = [Queue || Resource <- Rejected, {ok, Queue} <- [rabbit_amqqueue:lookup(Resource)], is_full(Queue)],
    case Full =/= [] andalso length(Full) =:= length(Rejected) of
        true ->
            %% A quorum queue refuses sooner than a classic one would, so it gets the dead letter beyond its limit.
            Quorum = [Queue || Queue <- Full, amqqueue:get_type(Queue) =:= rabbit_quorum_queue],
            _ = rabbit_queue_type:deliver(Quorum, Message, #{}, stateless),
            false;
        false -> {true, Pending#pending{publish_count = 0, last_published_at = undefined}}
    end.

%% Tells why a queue has refused a message. A quorum queue that does not answer is said to be empty.
is_full(Queue) ->
    rmqcluster_queue_records:has_length_limit(Queue) andalso case catch rabbit_amqqueue:stat(Queue) of
        {ok, Ready, _} -> Ready > 0 orelse amqqueue:get_type(Queue) =/= rabbit_quorum_queue;
        _ -> false
    end.
