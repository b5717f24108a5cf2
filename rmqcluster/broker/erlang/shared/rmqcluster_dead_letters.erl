%% Has a new untyped queue (shared/rmqcluster_untyped.erl) keep each dead letter until its target has it. By default, a
%% quorum queue sends one once, and loses it if a member dies meanwhile.
%%
%% That takes two arguments, which the client does not know of. One of them makes a length limit refuse new messages, so
%% a queue with a limit does not get them, and a queue loses them when a policy gives it one.
%% queue_types/rmqcluster_sweeper.erl deals with the dead letters that no queue takes.
-module(rmqcluster_dead_letters).
-export([may_add/0, additions/1, is_at_least_once/1, withdraw_for/1, await_sent/1]).

strategy() -> {<<"x-dead-letter-strategy">>, longstr, <<"at-least-once">>}.
overflow() -> {<<"x-overflow">>, longstr, <<"reject-publish">>}.

answer_ms() -> 1000.
patience_ms() -> 15000.  % longer than an election
short_patience_ms() -> 1000.
poll_ms() -> 5.

%% Tells whether this member can keep the arguments from its clients. From RabbitMQ 4.4 on, the declarations of STOMP
%% pass no interceptor, and would be refused for lacking them.
may_add() -> rmqcluster_priorities:is_supported() andalso whereis(rabbit_stomp_sup) =:= undefined.

%% Returns the arguments to add for a queue that is about to be created.
additions(Queue) ->
    HasOverflow = lists:keymember(<<"x-overflow">>, 1, amqqueue:get_arguments(Queue)),
    [Field || chosen_strategy(Queue) =:= undefined, suits(Queue),
              Field <- [strategy() | [overflow() || not HasOverflow]]].

%% Tells whether this queue keeps its dead letters only because of the added arguments.
are_ours(Queue) ->
    rmqcluster_untyped:added(Queue) =/= [] andalso not is_at_least_once(rmqcluster_untyped:without_additions(Queue)).

%% Tells whether the arguments change nothing else for a queue that lacks them.
suits(Queue) ->
    Overflows = [setting(<<"overflow">>, Queue), rabbit_policy:get(<<"overflow">>, Queue)],
    setting(<<"dead-letter-exchange">>, Queue) =/= undefined
        andalso chosen_strategy(Queue) =/= <<"at-most-once">>
        andalso lists:usort(Overflows) -- [undefined, <<"reject-publish">>] =:= []
        andalso not rmqcluster_queue_records:has_length_limit(Queue).

is_at_least_once(Queue) ->
    amqqueue:get_type(Queue) =:= rabbit_quorum_queue andalso setting(<<"dead-letter-exchange">>, Queue) =/= undefined
        andalso chosen_strategy(Queue) =:= <<"at-least-once">> andalso rmqcluster_overflow:refuses(Queue).

chosen_strategy(Queue) -> setting(<<"dead-letter-strategy">>, Queue).

setting(Key, Queue) -> rmqcluster_queue_records:setting(Key, Queue).

%% Takes the arguments away from the queue if they do not suit this record of it, which may have a policy that is about
%% to take effect. The queue would forget the dead letters that it holds. So it keeps the arguments until the sweeper
%% finds none, unless that policy ends the strategy in spite of them.
withdraw_for(Queue) ->
    are_ours(Queue) andalso not suits(rmqcluster_untyped:without_additions(Queue)) andalso begin
        {ok, Stored} = rabbit_amqqueue:lookup(amqqueue:get_name(Queue)),
        CanWait = is_at_least_once(Queue),
        Patience = case CanWait orelse has_just_waited() of true -> short_patience_ms(); false -> patience_ms() end,
        Outcome = await_sent(amqqueue:get_pid(Stored), Patience),
        Outcome =:= held andalso not CanWait andalso put(rmqcluster_dead_letters, erlang:monotonic_time(millisecond)),
        (Outcome =:= sent orelse not CanWait) andalso withdraw(Stored)
    end.

%% A policy's change asks its queues in turn. While it has waited in vain for one, the others have had that time too.
has_just_waited() ->
    GaveUpAt = get(rmqcluster_dead_letters),
    is_integer(GaveUpAt) andalso erlang:monotonic_time(millisecond) - GaveUpAt < patience_ms().

withdraw(Queue) ->
    rmqcluster_overflow:lift_limits(Queue),
    Changed = rabbit_amqqueue:update(amqqueue:get_name(Queue), fun rmqcluster_untyped:without_additions/1),
    Changed =/= not_found andalso rabbit_quorum_queue:policy_changed(Changed).

%% Returns `sent` once this replica holds no dead letter, `held` once their number has stopped falling or it has been
%% silent for as long, or `unknown` if it does not run.
await_sent(Server) -> await_sent(Server, patience_ms()).

await_sent(Server, PatienceMs) ->
    await_sent(Server, PatienceMs, infinity, erlang:monotonic_time(millisecond) + PatienceMs).

await_sent(Server, PatienceMs, Fewest, Until) ->
    Now = erlang:monotonic_time(millisecond),
    case ra:local_query(Server, {rabbit_fifo, query_stat_dlx, []}, answer_ms()) of
        {ok, {_, {0, _}}, _} -> sent;
        {ok, {_, {Count, _}}, _} when Count < Fewest ->
            timer:sleep(poll_ms()),
            await_sent(Server, PatienceMs, Count, Now + PatienceMs);
        {error, _} -> unknown;
        _ when Now < Until -> timer:sleep(poll_ms()), await_sent(Server, PatienceMs, Fewest, Until);
        _ -> held
    end.
