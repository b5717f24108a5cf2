%% Has a new untyped queue (shared/rmqcluster_untyped.erl) keep each dead letter until its target has it. By default, a
%% quorum queue sends one once, and loses it if a member dies meanwhile.
%%
%% That takes two arguments, which the client does not know of. One of them makes a length limit refuse new messages, so
%% a queue with a limit does not get them, and a queue loses them when a policy gives it one.
%% queue_types/rmqcluster_sweeper.erl deals with the dead letters that no queue takes.
-module(rmqcluster_dead_letters).
-export([additions/1, withdraw_for/1, await_sent/1]).

strategy() -> {<<"x-dead-letter-strategy">>, longstr, <<"at-least-once">>}.
overflow() -> {<<"x-overflow">>, longstr, <<"reject-publish">>}.

answer_ms() -> 1000.
patience_ms() -> 1000.
poll_ms() -> 5.

%% Returns the arguments to add for a queue that is about to be created.
additions(Queue) ->
    HasOverflow = lists:keymember(<<"x-overflow">>, 1, amqqueue:get_arguments(Queue)),
    [Field || suits(Queue), Field <- [strategy() | [overflow() || not HasOverflow]]].

%% Tells whether the arguments change nothing else for a queue that lacks them.
suits(Queue) ->
    Overflows = [setting(<<"overflow">>, Queue), rabbit_policy:get(<<"overflow">>, Queue)],
    setting(<<"dead-letter-exchange">>, Queue) =/= undefined
        andalso setting(<<"dead-letter-strategy">>, Queue) =:= undefined
        andalso lists:usort(Overflows) -- [undefined, <<"reject-publish">>] =:= []
        andalso not rmqcluster_queue_records:has_length_limit(Queue).

setting(Key, Queue) -> rmqcluster_queue_records:setting(Key, Queue).

%% Takes the arguments away from the queue if they do not suit this record of it, which may have a policy that is about
%% to take effect. The queue then forgets the dead letters that it has not sent yet.
withdraw_for(Queue) ->
    rmqcluster_untyped:added(Queue) =/= [] andalso not suits(rmqcluster_untyped:without_additions(Queue)) andalso begin
        Resource = amqqueue:get_name(Queue),
        [await_sent(amqqueue:get_pid(Stored)) || {ok, Stored} <- [rabbit_amqqueue:lookup(Resource)]],
        Changed = rabbit_amqqueue:update(Resource, fun rmqcluster_untyped:without_additions/1),
        Changed =/= not_found andalso rabbit_quorum_queue:policy_changed(Changed)
    end.

%% Waits until this replica holds no dead letter, or their number has stopped falling.
await_sent(Server) -> await_sent(Server, infinity, 0).

await_sent(Server, Fewest, Until) ->
    Now = erlang:monotonic_time(millisecond),
    case ra:local_query(Server, {rabbit_fifo, query_stat_dlx, []}, answer_ms()) of
        {ok, {_, {0, _}}, _} -> ok;
        {ok, {_, {Count, _}}, _} when Count < Fewest ->
            timer:sleep(poll_ms()),
            await_sent(Server, Count, Now + patience_ms());
        {ok, _, _} when Now < Until -> timer:sleep(poll_ms()), await_sent(Server, Fewest, Until);
        _ -> ok
    end.
