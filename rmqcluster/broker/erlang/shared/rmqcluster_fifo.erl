%% Reads the state of a quorum queue's state machine, `rabbit_fifo`, for what none of RabbitMQ's functions tells. This
%% is the only module that knows its layout. A function fails if it does not recognise that.
%%
%% A message is [Index | Header]. RabbitMQ 4.3 packs a small one's size and its index of 44 bits into one integer.
-module(rmqcluster_fifo).
-export([consumers/1, next/2, dead_letters/1, messages/1, has_consumers/1, overview/1, idle_since/2]).
-export([index/1, body_bytes/1, expiry/1, returns/1]).
-export([resource/1, total/1, publishers/1, last_command_time/1, has_dead_letter_exchange/1]).
-export([deliveries/1, deliveries/3, gone/2, dead/1]).

%% Calls one of RabbitMQ's own functions on the state. A queue keeps its machine version until all of its members are
%% upgraded, and meanwhile `rabbit_fifo` fails on its state. So the call goes to the module of that version.
query(Function, Arguments, State) ->
    Module = rabbit_fifo:which_module(min(rabbit_fifo:version(), last_version(State))),
    apply(Module, Function, Arguments ++ [State]).

%% Returns the last machine version that has this layout. Every number is less than `unknown`.
last_version(State) when tuple_size(State) =:= 18, element(1, element(3, State)) =:= rabbit_fifo_q -> 7;
last_version(State) when tuple_size(State) =:= 18, element(1, element(3, State)) =:= pq -> 8;
last_version(State) when tuple_size(State) =:= 20 -> 9;
last_version(_) -> unknown.

overview(State) -> query(overview, [], State).

%% Returns {Key, Process, MessagesById} for each active consumer. Their position in the state depends on the release, so
%% they are found by their shape, and their messages are checked against the queue's own count.
consumers(State) ->
    Consumers = [{Key, element(3, element(2, Consumer)), held_by(Consumer)}
        || Field <- tuple_to_list(State), is_map(Field), {Key, Consumer} <- maps:to_list(Field),
           is_tuple(Consumer), element(1, Consumer) =:= consumer],
    true = lists:sum([map_size(Held) || {_, _, Held} <- Consumers]) =:= query(query_messages_checked_out, [], State),
    Consumers.

held_by(Consumer) ->
    maps:map(fun(_, {_Deadline, Message}) -> Message; (_, Message) -> Message end, element(5, Consumer)).

%% Returns the next ready messages, Count at most.
next(Count, State) ->
    [Message || Position <- lists:seq(1, Count), {ok, Message} <- [query(query_peek, [Position], State)]].

%% Returns {Count, Oldest} for the dead letters that the queue holds. Oldest is {Worker, Id}, which stays the same until
%% that dead letter has arrived. It is `none` if there is none.
dead_letters(State) ->
    case {query(query_stat_dlx, [], State), element(2, dead_letter_state(State))} of
        {{0, _}, _} -> {0, none};
        {{Count, _}, {dlx_consumer, Worker, _, Forwarding, NextId}} ->
            {Count, {Worker, lists:min([NextId | maps:keys(Forwarding)])}};
        {{Count, _}, _} -> {Count, {no_worker, 0}}
    end.

dead_letter_state(State) ->
    [Part] = [Field || Field <- tuple_to_list(State), is_tuple(Field), element(1, Field) =:= rabbit_fifo_dlx],
    Part.

%% Returns every message that the queue holds in any way. The positions are those of the machine versions 4 to 9.
%% - `lanes` has {Lane, Back, Front} for each priority with ready messages. Front is in the order of the log, and Back,
%%   which follows it, is in reverse order. These are the queue's own lists, so nothing large is built. Messages leave
%%   only from Front, and when that is empty, Back takes its place. Lanes are comparable only within one `layout`.
%% - `ready` is the number of messages in the lanes, `irregular` has the others, and `total` is the queue's own count.
messages(State) when tuple_size(State) =:= 18; tuple_size(State) =:= 20 ->
    [Ready, Total, Returns, Consumers, Waiting, Delayed] = [element(At, State) || At <- [3, 4, 5, 10, 15, 18]],
    Held = [Message || {_, Consumer} <- maps:to_list(Consumers) ++ Waiting, Message <- maps:values(held_by(Consumer))],
    Dead = dead(State),
    {Count, Lanes} = ready(Ready),
    #{layout => element(1, Ready), lanes => [Lane || {_, _, [_ | _]} = Lane <- Lanes], ready => Count,
        irregular => [Held, lqueue:to_list(Returns), delayed(Delayed), Dead], total => Total + length(Dead)}.

ready({rabbit_fifo_q, {HighIn, HighOut}, {In, Out}, Count, _}) -> {Count, [{0, HighIn, HighOut}, {1, In, Out}]};
ready({pq, Buckets, Count, _}) -> {Count, [{Lane, In, Out} || {Lane, {_, In, Out}} <- maps:to_list(Buckets)]}.

delayed({delayed, Tree, _, _}) -> gb_trees:values(Tree);
delayed([]) -> [].

%% Returns the dead letters that the queue holds.
dead(State) ->
    {rabbit_fifo_dlx, Consumer, Discards, _, _, _} = dead_letter_state(State),
    Sent = case Consumer of undefined -> []; {dlx_consumer, _, _, CheckedOut, _} -> maps:values(CheckedOut) end,
    [Message || [_Reason | Message] <- Sent ++ lqueue:to_list(Discards)].

has_consumers(State) -> map_size(element(10, State)) > 0 orelse element(15, State) =/= [].

resource(State) -> element(3, element(2, State)).

%% Returns the number of messages, without the dead letters.
total(State) -> element(4, State).

%% Returns something that changes whenever the queue takes a message that has a sequence number.
publishers(State) -> element(7, State).

has_dead_letter_exchange(State) -> element(5, element(2, State)) =/= undefined.

%% This and the next three need the machine version 8 or 9. The time is in milliseconds, and 0 before any command.
last_command_time(State) -> element(8, State).

%% Returns {Time, Message} for each message that a consumer holds, with the time of its delivery.
deliveries(State) ->
    [Delivery || Consumer <- maps:values(element(10, State)), Delivery <- delivered(Consumer, element(5, Consumer))].

%% The same for the messages with these ids of one consumer, which a command names by its key or as {Tag, Process}.
deliveries(Key, Ids, State) ->
    Consumers = case element(10, State) of
        #{Key := Consumer} -> [Consumer];
        All -> [Other || Other <- maps:values(All), Config <- [element(2, Other)],
            {element(4, Config), element(3, Config)} =:= Key]
    end,
    [Delivery || Consumer <- Consumers, Delivery <- delivered(Consumer, maps:with(Ids, element(5, Consumer)))].

delivered(Consumer, Held) ->
    TimeoutMs = element(8, element(2, Consumer)),
    [{Deadline - TimeoutMs, Message} || {Deadline, Message} <- maps:values(Held)].

%% Returns the messages that a command has taken out of the queue, or has made dead letters. It walks only those parts
%% of the two states that differ.
gone(Before, After) ->
    Heads = maps:from_list([{Lane, index(Head)} || {Lane, _, [Head | _]} <- element(2, ready(element(3, After)))]),
    Left = [before(maps:get(Lane, Heads, infinity), Back, Front)
        || {Lane, Back, Front} <- element(2, ready(element(3, Before)))],
    Staying = maps:from_keys(lists:map(fun index/1, changed(After, Before)), true),
    [Message || List <- [changed(Before, After) | Left], Message <- List, not is_map_key(index(Message), Staying)].

before(_, [], []) -> [];
before(Head, Back, []) -> before(Head, [], lists:reverse(Back));
before(Head, Back, Front) ->
    case lists:splitwith(fun(Message) -> index(Message) < Head end, Front) of
        {All, []} -> All ++ before(Head, Back, []);
        {Some, _} -> Some
    end.

%% Returns the messages outside the lanes, from those places that are not the same in the Other state.
changed(State, Other) ->
    Differs = fun(At) -> element(At, State) =/= element(At, Other) end,
    Consumers = [Consumer || Differs(10), {Key, Consumer} <- maps:to_list(element(10, State)),
        Consumer =/= maps:get(Key, element(10, Other), none)],
    Waiting = [Consumer || Differs(15), {_, Consumer} <- element(15, State)],
    lists:append([maps:values(held_by(Consumer)) || Consumer <- Consumers ++ Waiting]
        ++ [lqueue:to_list(element(5, State)) || Differs(5)] ++ [delayed(element(18, State)) || Differs(18)]).

%% Asks a replica for the system time at which its queue was last used, not counting its present consumers. Returns
%% `stopped` if it does not run, or `unknown`. The replica runs only what every member has.
idle_since(Server, TimeoutMs) ->
    case ra:local_query(Server, {erlang, element, [16]}, TimeoutMs) of
        {ok, {_, Time}, _} when is_integer(Time) -> Time;
        {error, _} -> stopped;
        _ -> unknown
    end.

%% Returns the index of a message's entry in the Raft log.
index([Index | _]) -> Index;
index(Packed) -> Packed band (1 bsl 44 - 1).

body_bytes([_ | #{size := Size}]) -> Size;
body_bytes([_, Size | _Expiry]) -> Size;
body_bytes([_ | Size]) -> Size;
body_bytes(Packed) -> Packed bsr 44.

%% Returns the system time in milliseconds at which a message expires, or `undefined`.
expiry(Message) -> rabbit_fifo:get_header(expiry, rabbit_fifo:get_msg_header(Message)).

%% Returns how often a message has been returned.
returns([_ | #{acquired_count := Count}]) -> Count;
returns([_ | #{delivery_count := Count}]) -> Count;
returns(_) -> 0.
