%% Has the channels of all members take turns, so that what the interceptor has found out about a queue still holds when
%% RabbitMQ handles the method. A turn is a lock on one member, the *arbiter*. It ends with the channel's current
%% method.
%%
%% A channel goes on without a turn if the arbiter is silent, or if others take too long.
-module(rmqcluster_turns).
-export([take/4]).

answer_ms() -> 1000.
patience_ms() -> 10000.
poll_ms() -> 10.

%% Waits for a turn at Subject, for as long as IsNeeded() holds. Mode is `alone`, or `shared` with others of that mode.
take(Subject, Arbiter, Mode, IsNeeded) ->
    Lock = {{rmqcluster_turns, Subject}, case Mode of alone -> self(); shared -> shared end},
    await(Lock, Arbiter, IsNeeded, erlang:monotonic_time(millisecond) + patience_ms()).

await(Lock, Arbiter, IsNeeded, Until) ->
    case attempt(Lock, Arbiter) =:= busy andalso erlang:monotonic_time(millisecond) < Until andalso IsNeeded() of
        true -> timer:sleep(poll_ms()), await(Lock, Arbiter, IsNeeded, Until);
        false -> ok
    end.

%% Another process holds the lock, because asking for one has no timeout.
attempt(Lock, Arbiter) ->
    {Channel, Alias} = {self(), alias()},
    Holder = spawn(fun() -> hold(Lock, Arbiter, Channel, Alias) end),
    Outcome = receive {Alias, Answer} -> Answer after answer_ms() -> unknown end,
    unalias(Alias),
    receive {Alias, _} -> ok after 0 -> ok end,
    case Outcome of
        taken -> end_afterwards(Holder);
        _ -> exit(Holder, kill)
    end,
    Outcome.

%% The second step puts the end behind whatever else the interceptor leaves for after this method.
end_afterwards(Holder) ->
    rmqcluster_channel:afterwards(fun() -> rmqcluster_channel:afterwards(fun() -> exit(Holder, kill) end) end).

hold(Lock, Arbiter, Channel, Alias) ->
    Monitor = monitor(process, Channel),
    Alias ! {Alias, case global:set_lock(Lock, [Arbiter], 0) of true -> taken; false -> busy end},
    receive {'DOWN', Monitor, _, _, _} -> ok after patience_ms() -> ok end.
