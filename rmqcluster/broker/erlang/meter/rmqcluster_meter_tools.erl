%% Helpers that the meter's modules share.
-module(rmqcluster_meter_tools).
-export([now_ms/0, attempt/1, text/1, add/3, sums/1, grouped/1, largest/3]).
-export([setting/2, limit/2, overflow/1, query_replica/2]).

now_ms() -> erlang:monotonic_time(millisecond).

%% Returns the result of Read, or null, which means unknown, if it fails.
attempt(Read) -> try Read() catch _:_ -> null end.

%% Converts a name to valid UTF-8, from its first 255 bytes. Clients may send any bytes as a name, but JSON takes only
%% UTF-8.
text(Atom) when is_atom(Atom) -> atom_to_binary(Atom);
text(Bytes) when is_binary(Bytes) ->
    Short = binary:copy(binary:part(Bytes, 0, min(255, byte_size(Bytes)))),
    case unicode:characters_to_binary(Short) of
        Text when is_binary(Text) -> Text;
        {incomplete, Text, _} when byte_size(Bytes) > 255 -> Text;
        _ -> unicode:characters_to_binary(Short, latin1)
    end.

%% Adds Amount to the sum under Key in a map.
add(_, 0, Sums) -> Sums;
add(Key, Amount, Sums) -> Sums#{Key => maps:get(Key, Sums, 0) + Amount}.

%% Adds up a list of {Key, Amount} into a map.
sums(Pairs) -> lists:foldl(fun({Key, Amount}, Sums) -> add(Key, Amount, Sums) end, #{}, Pairs).

%% Groups a list of {Key, Value} into a map of lists.
grouped(Pairs) ->
    lists:foldl(fun({Key, Value}, Groups) -> Groups#{Key => [Value | maps:get(Key, Groups, [])]} end, #{}, Pairs).

%% Returns the Count items for which the function Weight is highest, the highest first.
largest(Count, Weight, Items) ->
    [Item || {_, Item} <-
        lists:sublist(lists:reverse(lists:keysort(1, [{Weight(Candidate), Candidate} || Candidate <- Items])), Count)].

%% Returns the values that a queue's argument and its policies have for this key, as a list of up to two.
setting(Queue, Key) ->
    [Value || {_, Value} <- [rabbit_misc:table_lookup(amqqueue:get_arguments(Queue), <<"x-", Key/binary>>)]]
        ++ [Value || Value <- [rabbit_policy:get(Key, Queue)], Value =/= undefined].

%% Returns the lowest of a queue's limits for this key, or null if it has none. In Erlang, any number sorts before null.
limit(Queue, Key) -> lists:min([null | [Value || Value <- setting(Queue, Key), is_integer(Value), Value >= 0]]).

%% Returns what a queue does at its length limit.
overflow(Queue) -> overflow(amqqueue:get_type(Queue), setting(Queue, <<"overflow">>)).

%% In a quorum queue the policy wins, and reject-publish-dlx acts as drop-head. In a classic queue the argument wins.
overflow(_, []) -> <<"drop-head">>;
overflow(rabbit_quorum_queue, Overflows) ->
    case lists:last(Overflows) of <<"reject-publish">> -> <<"reject-publish">>; _ -> <<"drop-head">> end;
overflow(_, [Overflow | _]) -> Overflow.

%% Applies Read to the state of a local replica, and returns the result, or null if Read fails. Read runs in the
%% replica's own process, which an uncaught exception would crash.
query_replica(Server, Read) ->
    {ok, {_, Answer}, _} = ra:local_query({Server, node()}, fun(State) -> attempt(fun() -> Read(State) end) end, 500),
    Answer.
