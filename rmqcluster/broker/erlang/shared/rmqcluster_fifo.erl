%% Reads the state of a quorum queue's state machine, `rabbit_fifo`, for what none of RabbitMQ's functions tells. This
%% is the only module that knows its layout. A function fails if it does not recognise that.
%%
%% A message is [Index | Header]. RabbitMQ 4.3 packs a small one's size and its index of 44 bits into one integer.
-module(rmqcluster_fifo).
-export([consumers/1, next/2, dead_letters/1, messages/1, has_consumers/1, overview/1, idle_since/2]).
-export([index/1, body_bytes/1, expiry/1, returns/1]).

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
    Dead = dead(dead_letter_state(State)),
    {Count, Lanes} = ready(Ready),
    #{layout => element(1, Ready), lanes => [Lane || {_, _, [_ | _]} = Lane <- Lanes], ready => Count,
        irregular => [Held, lqueue:to_list(Returns), delayed(Delayed), Dead], total => Total + length(Dead)}.

ready({rabbit_fifo_q, {HighIn, HighOut}, {In, Out}, Count, _}) -> {Count, [{0, HighIn, HighOut}, {1, In, Out}]};
ready({pq, Buckets, Count, _}) -> {Count, [{Lane, In, Out} || {Lane, {_, In, Out}} <- maps:to_list(Buckets)]}.

delayed({delayed, Tree, _, _}) -> gb_trees:values(Tree);
delayed([]) -> [].

dead({rabbit_fifo_dlx, Consumer, Discards, _, _, _}) ->
    Sent = case Consumer of undefined -> []; {dlx_consumer, _, _, CheckedOut, _} -> maps:values(CheckedOut) end,
    [Message || [_Reason | Message] <- Sent ++ lqueue:to_list(Discards)].

has_consumers(State) -> map_size(element(10, State)) > 0 orelse element(15, State) =/= [].

%% Asks a replica for the system time from which its queue's expiry counts. Returns `in_use` if it has a consumer,
%% `stopped` if it does not run, or `unknown`. The replica runs only what every member has.
idle_since(Server, TimeoutMs) ->
    Ask = fun(Query) -> ra:local_query(Server, Query, TimeoutMs) end,
    case {Ask({erlang, element, [16]}), Ask({rabbit_fifo, query_consumer_count, []})} of
        {{ok, {_, Time}, _}, {ok, {_, 0}, _}} when is_integer(Time) -> Time;
        {{ok, _, _}, {ok, {_, Consumers}, _}} when is_integer(Consumers), Consumers > 0 -> in_use;
        {_, {error, _}} -> stopped;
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
