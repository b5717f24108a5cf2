%% Applies a command to a copy of a quorum queue's state, and tells which messages have left the queue by that.
%%
%% RabbitMQ's own state machine does the work, and its effects are dropped. So a message that a publisher has sent
%% twice enters once, as it did. A departure is {Message, Reason, Time}. The time of a message that a consumer has
%% settled is that of its last delivery.
-module(rmqcluster_replay_departures).
-export([apply_command/4, all/1]).
-import(rmqcluster_fifo, [index/1, total/1]).

%% Returns {NextState, Departures}. Meta is what Ra gives a state machine.
apply_command(Module, Meta, Command, Before) ->
    Result = Module:apply(Meta, Command, Before),
    After = element(1, Result),
    {After, departures(Meta, Command, Before, After, Result)}.

%% Returns all messages of a queue, with the dead letters that it still holds.
all(State) ->
    #{lanes := Lanes, irregular := Irregular} = rmqcluster_fifo:messages(State),
    lists:append(Irregular ++ [List || {_, Back, Front} <- Lanes, List <- [Front, Back]]).

departures(#{system_time := Now}, {purge}, Before, After, _) ->
    [{Message, purged, Now} || Message <- rmqcluster_fifo:gone(Before, After) ++ rmqcluster_fifo:dead(Before)];
departures(_, {machine_version, _, _}, _, _, _) -> [];
departures(Meta, Command, Before, After, Result) ->
    Settled = settled(Command, Before),
    Entered = case has_entered(Command, Before, After, element(2, Result)) of true -> 1; false -> 0 end,
    case total(Before) + Entered - length(Settled) - total(After) of
        0 -> Settled;
        Count -> Settled ++ dropped(Meta, Command, Before, Result, gone(Meta, Command, Before, After, Settled, Count))
    end.

settled({settle, Consumer, Ids}, State) -> held(Consumer, Ids, acknowledged, State);
settled({discard, Consumer, Ids}, State) -> held(Consumer, Ids, unless_dead_lettered(rejected, State), State);
settled({modify, Consumer, Ids, _, true, _}, State) -> settled({discard, Consumer, Ids}, State);
settled(_, _) -> [].

held(Consumer, Ids, Reason, State) ->
    [{Message, Reason, Time} || {Time, Message} <- rmqcluster_fifo:deliveries(Consumer, Ids, State)].

has_entered({enqueue, undefined, undefined, _}, _, _, _) -> true;
has_entered(Command, Before, After, ok) when element(1, Command) =:= e; element(1, Command) =:= enqueue ->
    total(After) > total(Before) orelse rmqcluster_fifo:publishers(After) =/= rmqcluster_fifo:publishers(Before);
has_entered(_, _, _, _) -> false.

%% Returns the Count messages that the queue has dropped by itself. The command's own message may be one of them.
gone(#{index := Index}, Command, Before, After, Settled, Count) ->
    Moved = [Old || {requeue, _, _, Old, _, _} <- [Command]],
    Explained = maps:from_keys(Moved ++ [index(Message) || {Message, _, _} <- Settled], true),
    Gone = [Message || Message <- rmqcluster_fifo:gone(Before, After), not is_map_key(index(Message), Explained)],
    case {Count - length(Gone), lists:member(element(1, Command), [e, enqueue, requeue])} of
        {0, _} -> Gone;
        {1, true} -> [[Index | 0] | Gone];
        _ -> rmqcluster_backup:fail("rmqcluster does not understand entry ~b of the queue's log", [Index])
    end.

dropped(#{system_time := Now}, Command, Before, Result, Gone) ->
    Effects = lists:flatten([element(3, Result) || tuple_size(Result) >= 3]),
    IsOverLimit = [] =/= [yes || {mod_call, _, messages_dead_lettered, [delivery_limit | _]} <- Effects],
    Reason = fun(Message) ->
        case {rmqcluster_fifo:expiry(Message), Command} of
            {Expiry, _} when is_integer(Expiry), Expiry =< Now -> unless_dead_lettered(expired, Before);
            {_, {checkout, _, {dequeue, settled}, _}} -> acknowledged;
            _ when IsOverLimit -> delivery_limit;
            _ -> unless_dead_lettered(overflowed, Before)
        end
    end,
    [{Message, Reason(Message), Now} || Message <- Gone].

unless_dead_lettered(Reason, State) ->
    case rmqcluster_fifo:has_dead_letter_exchange(State) of true -> dead_lettered; false -> Reason end.
