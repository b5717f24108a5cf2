-module(rmqcluster_meter_tools).
-export([now_ms/0, attempt/1, text/1, add/3, sums/1, grouped/1, largest/3, setting/2, limit/2, query_replica/2]).

now_ms() -> erlang:monotonic_time(millisecond).

%% What cannot be read is unknown.
attempt(Read) -> try Read() catch _:_ -> null end.

%% Clients may send any bytes as a name, and JSON takes only UTF-8.
text(Atom) when is_atom(Atom) -> atom_to_binary(Atom);
text(Bytes) when is_binary(Bytes) ->
    Short = binary:copy(binary:part(Bytes, 0, min(255, byte_size(Bytes)))),
    case unicode:characters_to_binary(Short) of
        Text when is_binary(Text) -> Text;
        {incomplete, Text, _} when byte_size(Bytes) > 255 -> Text;
        _ -> unicode:characters_to_binary(Short, latin1)
    end.

add(_, 0, Sums) -> Sums;
add(Key, Amount, Sums) -> Sums#{Key => maps:get(Key, Sums, 0) + Amount}.

sums(Pairs) -> lists:foldl(fun({Key, Amount}, Sums) -> add(Key, Amount, Sums) end, #{}, Pairs).

grouped(Pairs) ->
    lists:foldl(fun({Key, Value}, Groups) -> Groups#{Key => [Value | maps:get(Key, Groups, [])]} end, #{}, Pairs).

largest(Count, Weight, Items) ->
    [Item || {_, Item} <- lists:sublist(lists:reverse(lists:keysort(1, [{Weight(I), I} || I <- Items])), Count)].

%% The values that a queue's argument and its policies have for this key.
setting(Q, Key) ->
    [Value || {_, Value} <- [rabbit_misc:table_lookup(amqqueue:get_arguments(Q), <<"x-", Key/binary>>)]]
        ++ [Value || Value <- [rabbit_policy:get(Key, Q)], Value =/= undefined].

limit(Q, Key) -> lists:min([null | [Value || Value <- setting(Q, Key), is_integer(Value), Value >= 0]]).

%% `Read` runs in the replica's own process, which an exception would crash.
query_replica(Server, Read) ->
    {ok, {_, Answer}, _} = ra:local_query({Server, node()}, fun(State) -> attempt(fun() -> Read(State) end) end, 500),
    Answer.
