%% Moves messages between two queues of this cluster, for conversions and for `messages move`.
%% Messages move in the form in which the broker stores them. So they keep what no client could publish again: the name
%% of their exchange, their dead-letter history, their protocol, and headers of any size. A message leaves its source
%% only after the target has confirmed it.
%%
%% One call moves messages for a few seconds, which is called a slice. Most functions pass on a map, Mover, with:
%% - from, to, form: the two queues, and the form in which messages are written (see move/4)
%% - queues: this process's state as a client of both queues (rabbit_queue_type)
%% - arrived: the messages taken from the source and not yet sent, the newest first
%% - sent, confirmed: the messages that await the target's confirm, and those that await our acknowledgement
%% - number, batch: the number of the last message sent, and the size of the next batch from a quorum queue
%% - messages, bytes, left, stop: the result so far
-module(rmqcluster_mover).
-export([run/1, move/4, slice/4, require_room/0]).
-import(rmqcluster_queues, [lookup/1, counts/1]).
-import(rmqcluster_tools, [catch_up/0, now_ms/0, user/0]).

slice_ms() -> 3000.
answer_ms() -> 20000.
gauge_ms() -> 2000.
batch_messages() -> 1000.
batch_bytes() -> 8 * 1024 * 1024.

%% Moves one slice for the command `messages move`.
run(#{<<"vhost">> := VHost, <<"source">> := Source, <<"target">> := Target, <<"limit">> := Limit}) ->
    catch_up(),
    move(rabbit_misc:r(VHost, queue, Source), rabbit_misc:r(VHost, queue, Target), Limit, as_published).

%% Moves one slice of at most Limit messages. If Limit is null, it is the number that are ready now.
%% In the result, `left` is the limit for the next slice, and `stop` is null or the reason why going on is pointless.
%% Form is `inert` if the target is a conversion's helper queue, and otherwise `as_published`.
move(Source, Target, Limit, Form) ->
    case {lookup(Source), lookup(Target)} of
        {[From], [To]} ->
            Node = amqqueue:qnode(From),
            rmqcluster_tools:install([Node]),
            %% The slice gets a process of its own. When that ends, the source requeues what was not acknowledged.
            erpc:call(Node, rmqcluster_mover, slice, [From, To, Limit, Form], slice_ms() + 4 * answer_ms());
        {[], _} -> #{messages => 0, bytes => 0, left => 0, stop => stop(missing, "~ts is gone", Source)};
        {_, []} -> #{messages => 0, bytes => 0, left => 0, stop => stop(missing, "~ts is gone", Target)}
    end.

%% Runs one slice, on the source queue's member.
%% The lock preserves the messages' order if a command begins while the last slice of a killed one is still running.
%% Its name is quoted, so that all releases share it.
slice(From, To, Limit, Form) ->
    Name = amqqueue:get_name(From),
    Mover = #{from => From, to => To, form => Form, queues => rabbit_queue_type:init(), arrived => [], sent => #{},
        confirmed => [], number => 0, batch => 1, messages => 0, bytes => 0, left => 0, stop => null},
    Batches = fun() ->
        try ready(From) of
            %% In Erlang's order of terms, every number is less than null.
            Ready -> batches(Mover#{left := min(Limit, Ready)}, now_ms() + slice_ms())
        catch throw:{stop, Stop} -> Mover#{stop := Stop} end
    end,
    Final = case global:trans({{'rmqcluster_mover', Name}, self()}, Batches, [node()], 6) of
        aborted -> Mover#{stop := stop(locked, "another command is moving the messages of ~ts", Name)};
        Result -> Result
    end,
    maps:with([messages, bytes, left, stop], Final).

%% Moves one batch after another, until nothing is left, something stops it, or the time Until has passed.
batches(#{left := Left, stop := Stop} = Mover, _) when Left =:= 0; Stop =/= null -> Mover;
batches(Mover, Until) ->
    Next = try
        await_room(now_ms() + answer_ms()),
        acknowledge(await_confirms(send(take(Mover)), now_ms() + answer_ms()))
    catch throw:{stop, Stop} -> Mover#{stop := Stop} end,
    case now_ms() > Until of true -> Next; false -> batches(Next, Until) end.

%% Reading. No more is fetched than will be moved, because each requeue counts towards a delivery limit.

%% Fetches the next batch from the source into `arrived`.
take(#{from := From, left := Left, batch := Batch, number := Number} = Mover) ->
    Tagged = Mover#{tag => <<"rmqcluster-", (integer_to_binary(Number))/binary>>},
    case amqqueue:get_type(From) of
        rabbit_classic_queue -> dequeue(Tagged, min(Left, batch_messages()), batch_bytes());
        rabbit_quorum_queue -> subscribe(Tagged, min(Left, Batch))
    end.

%% Fetches messages from a classic queue one by one, up to a number of messages and of bytes.
%% A subscription would not do, because ending it deletes an auto-delete queue.
dequeue(Mover, Messages, Bytes) when Messages =:= 0; Bytes =< 0 -> Mover;
dequeue(#{from := From, tag := Tag, queues := Queues, arrived := Arrived} = Mover, Messages, Bytes) ->
    case rabbit_queue_type:dequeue(From, false, none, Tag, Queues) of
        {ok, _, {_, _, _, _, Message} = Delivery, Next} ->
            dequeue(Mover#{queues := Next, arrived := [Delivery | Arrived]}, Messages - 1, Bytes - body_bytes(Message));
        {empty, Next} -> Mover#{queues := Next};
        _ -> give_up(missing, "~ts does not answer", From)
    end.

%% Fetches a batch from a quorum queue, with a subscription that is cancelled at once.
%% Single fetches would be slow, because a quorum queue writes each of them to its log.
subscribe(#{from := From, tag := Tag, queues := Queues} = Mover, Wanted) ->
    Spec = #{no_ack => false, channel_pid => self(), limiter_pid => none, limiter_active => false, consumer_tag => Tag,
        mode => {simple_prefetch, Wanted}, prefetch_count => Wanted, exclusive_consume => false, args => [],
        ok_msg => undefined, acting_user => user()},
    Subscribed = Mover#{queues := answered(rabbit_queue_type:consume(From, Spec, Queues), From)},
    #{queues := FilledState} = Filled = await_deliveries(Subscribed, Wanted, now_ms() + answer_ms() div 2),
    Cancelled = case erlang:function_exported(rabbit_queue_type, cancel, 3) of
        true -> rabbit_queue_type:cancel(From, #{consumer_tag => Tag, user => user()}, FilledState);
        false -> rabbit_queue_type:cancel(From, Tag, undefined, user(), FilledState)
    end,
    handle_waiting_events(Filled#{queues := answered(Cancelled, From)}).

%% Returns the new client state from a successful call to the queue Q, and otherwise stops the slice.
answered({ok, Queues}, _) -> Queues;
answered(_, Q) -> give_up(missing, "~ts does not answer", Q).

%% Waits until Wanted messages have arrived. Fewer may come, if some have expired or gone to other consumers.
await_deliveries(#{arrived := Arrived} = Mover, Wanted, _) when length(Arrived) >= Wanted -> Mover;
await_deliveries(#{from := From, arrived := Arrived} = Mover, Wanted, Until) ->
    case handle_event(Mover, 1000) of
        #{} = Next -> await_deliveries(Next, Wanted, Until);
        timeout ->
            case {ready(From), now_ms() > Until} of
                %% Take what has arrived now: a message that is read only after the cancel goes back to the queue.
                {0, _} -> handle_waiting_events(Mover);
                {_, false} -> await_deliveries(Mover, Wanted, Until);
                {_, true} when Arrived =/= [] -> Mover;
                _ -> give_up(locked, "~ts gives its messages to another consumer; stop that one first", From)
            end
    end.

%% Writing

%% Sends the messages that have arrived to the target, in order, and sizes the next batch by the largest of them.
send(#{arrived := []} = Mover) -> Mover#{left := 0};
send(#{arrived := Arrived} = Mover) ->
    Largest = lists:max([1 | [body_bytes(Message) || {_, _, _, _, Message} <- Arrived]]),
    Batch = max(1, min(batch_messages(), batch_bytes() div Largest)),
    lists:foldr(fun send/2, Mover#{arrived := [], batch := Batch}, Arrived).

%% Sends one message. After a failure the rest are not sent, so that none overtakes the failed one.
send(_, #{stop := Stop} = Mover) when Stop =/= null -> Mover;
send({_, _, Id, IsRedelivered, Stored}, #{from := From, to := To, form := Form, number := Last} = Mover) ->
    #{queues := Queues, sent := Sent} = Mover,
    IsCounted = IsRedelivered andalso amqqueue:get_type(From) =:= rabbit_quorum_queue,
    Formed = in_form(Form, case IsCounted of true -> without_counts(Stored); false -> Stored end),
    Message = rmqcluster_priorities:ranked(Formed, [To]),
    Number = Last + 1,
    case catch rabbit_queue_type:deliver([To], Message, #{correlation => Number}, Queues) of
        {ok, Next, Actions} ->
            Pending = Sent#{Number => {Id, body_bytes(Stored)}},
            apply_actions(Actions, Mover#{queues := Next, number := Number, sent := Pending});
        {'EXIT', _} ->  % For example, a stream cannot store a header that is a decimal.
            Mover#{stop := stop(refused, "~ts cannot store the next message", amqqueue:get_name(To))};
        _ -> Mover#{stop := stop(missing, "~ts does not answer", amqqueue:get_name(To))}
    end.

%% Waits until the target has confirmed or rejected every message that was sent.
await_confirms(#{sent := Sent, to := To} = Mover, _) when map_size(Sent) =:= 0 ->
    %% A classic queue that is being deleted also confirms what was on its way, so check that it still exists.
    amqqueue:get_type(To) =:= rabbit_classic_queue andalso ready(To),
    Mover;
await_confirms(#{to := To} = Mover, Until) ->
    case handle_event(Mover, max(0, Until - now_ms())) of
        timeout -> Mover#{stop := stop(silent, "~ts does not confirm messages", amqqueue:get_name(To))};
        Next -> await_confirms(Next, Until)
    end.

%% Acknowledges the confirmed messages at the source, and counts them as moved.
acknowledge(#{confirmed := []} = Mover) -> Mover;
acknowledge(#{from := From, tag := Tag, queues := Queues, confirmed := Confirmed} = Mover) ->
    #{messages := Messages, bytes := Bytes, left := Left} = Mover,
    {Ids, Sizes} = lists:unzip(lists:sort(Confirmed)),
    {ok, Next, _} = rabbit_queue_type:settle(amqqueue:get_name(From), complete, Tag, Ids, Queues),
    Mover#{queues := Next, confirmed := [], messages := Messages + length(Ids), bytes := Bytes + lists:sum(Sizes),
        left := max(0, Left - length(Ids))}.

%% Messages

%% Returns the message in the form for its target.
%% An `inert` message has its TTL and priority put aside in an annotation, so that in a helper queue none expires or
%% overtakes another. `as_published` puts them back.
in_form(inert, Message) ->
    {Aside, Inert} = take_annotations([ttl, p], in_form(as_published, Message)),
    case Aside of [] -> Inert; _ -> mc:set_annotation(rmqcluster, Aside, Inert) end;
in_form(as_published, Message) ->
    {Wrapped, Bare} = take_annotations([rmqcluster], rmqcluster_priorities:as_published(Message)),
    Restore = fun({Key, Value}, Restored) -> mc:set_annotation(Key, Value, Restored) end,
    lists:foldl(Restore, Bare, proplists:get_value(rmqcluster, Wrapped, [])).

%% Removes the delivery counts that a quorum queue has added to a redelivered message.
without_counts(Message) ->
    element(2, take_annotations([<<"x-delivery-count">>, <<"x-acquired-count">>, delivery_count], Message)).

%% Removes these annotations, and returns them as pairs together with the rest of the message.
%% An annotation whose value is `undefined` stays: as a TTL, that value hides the expiration of a dead letter.
take_annotations(Keys, Message) ->
    lists:foldl(fun(Key, {Taken, Rest}) ->
        case mc:take_annotation(Key, Rest) of
            {undefined, _} -> {Taken, Rest};
            {Value, Without} -> {[{Key, Value} | Taken], Without}
        end
    end, {[], Message}, Keys).

body_bytes(Message) -> element(2, mc:size(Message)).

%% Events from the queues

handle_waiting_events(Mover) ->
    case handle_event(Mover, 0) of timeout -> Mover; Next -> handle_waiting_events(Next) end.

%% Handles the next event from either queue, and returns the new Mover, or `timeout` if none comes in time.
handle_event(#{queues := Queues} = Mover, Milliseconds) ->
    receive
        {'$gen_cast', {queue_event, Name, Event}} ->
            case rabbit_queue_type:handle_event(Name, Event, Queues) of
                {ok, Next, Actions} -> apply_actions(Actions, Mover#{queues := Next});
                _ -> throw({stop, stop(missing, "~ts was deleted meanwhile", Name)})
            end;
        {{'DOWN', Name}, _, process, _, _} -> throw({stop, stop(missing, "~ts is gone, or down", Name)})
    after Milliseconds -> timeout
    end.

apply_actions(Actions, Mover) -> lists:foldl(fun apply_action/2, Mover, Actions).

apply_action({deliver, _, _, Deliveries}, #{arrived := Arrived} = Mover) ->
    Mover#{arrived := lists:reverse(Deliveries, Arrived)};
apply_action({settled, _, Numbers}, #{sent := Sent, confirmed := Confirmed} = Mover) ->
    Mover#{sent := maps:without(Numbers, Sent), confirmed := maps:values(maps:with(Numbers, Sent)) ++ Confirmed};
apply_action({rejected, Name, _, Numbers}, Mover) -> apply_action({rejected, Name, Numbers}, Mover);
apply_action({rejected, Name, Numbers}, #{sent := Sent} = Mover) ->
    Mover#{sent := maps:without(Numbers, Sent), stop := stop(full, "~ts is full, or has no majority", Name)};
apply_action(_, Mover) -> Mover.

%% Returns the number of the queue's ready messages. It tries three times, since a busy queue may miss one deadline.
ready(Q) -> ready(Q, 3).

ready(Q, Tries) ->
    case catch counts(Q) of
        {_, Ready, _, _} when is_integer(Ready) -> Ready;
        _ when Tries > 1 -> ready(Q, Tries - 1);
        _ -> give_up(missing, "~ts does not answer", Q)
    end.

%% Memory and disk. An alarm does not block this process as it would a publisher, so it stops short of causing one.
%% The margins are in the module rmqcluster_room, which `broker_code.py` generates.

%% Refuses a conversion if a member has too little room. It is called before any client is disconnected.
require_room() ->
    try await_room(now_ms() + answer_ms())
    catch throw:{stop, #{words := Reason}} -> throw({refused, "no message could be moved: ~ts", [Reason]}) end.

%% Waits until every member is far enough from its alarms, and stops the slice if that takes beyond Until.
%% Nothing moves while a member's room is unknown, but one late answer only delays the next batch.
await_room(Until) ->
    case [{Node, Obstacle} || Node <- [node() | nodes()], Obstacle <- obstacles(Node)] of
        [] -> ok;
        [{Node, Obstacle} | _] = Obstacles ->
            now_ms() > Until andalso throw({stop, room_stop(Node, Obstacle)}),
            %% Quorum queues keep in memory what is in the shared write-ahead log, until its file is rolled over.
            [rabbit_quorum_queue:wal_force_roll_over(Member) || {Member, memory} <- Obstacles],
            timer:sleep(1000),
            await_room(Until)
    end.

%% Returns the reasons why this member cannot take more messages: memory, disk, unknown_disk or silent.
%% A member that is down, or whose broker is stopped, has none, because it gets no messages anyway.
obstacles(Node) ->
    try
        case erpc:call(Node, erlang, whereis, [rabbit_sup], gauge_ms()) of
            undefined -> [];
            _ -> memory_obstacles(Node) ++ disk_obstacles(Node)
        end
    catch
        error:{erpc, noconnection} -> [];
        _:_ -> [silent]
    end.

%% Returns [memory] if the member is close to its memory alarm. If that alarm is disabled, the limit is an atom.
memory_obstacles(Node) ->
    {Used, Limit} = rmqcluster_limits:memory(Node, gauge_ms()),
    [memory || is_number(Limit), Limit - Used < min(rmqcluster_room:margin_bytes(), Limit * rmqcluster_room:reserve())].

disk_obstacles(Node) ->
    case rmqcluster_limits:disk(Node, gauge_ms()) of
        {Free, Limit} -> [disk || Free - Limit < rmqcluster_room:margin_bytes()];
        unknown -> [unknown_disk || rmqcluster_parameters:value(rmqcluster_room:allow_unknown_disk()) =/= true]
    end.

room_stop(Node, silent) ->
    stop_with(silent, "~ts does not say how far it is from its alarms; try again when it answers or is down", [Node]);
room_stop(Node, unknown_disk) ->
    stop_with(alarm, "the free disk space of ~ts is unknown; ~ts", [Node, rmqcluster_room:unknown_disk_remedy()]);
room_stop(Node, Resource) ->
    stop_with(alarm, "~ts is at or close to its ~ts alarm; make room", [Node, Resource]).

%% Ends the slice with a reason that names the queue Q.
give_up(Code, Format, Q) -> throw({stop, stop(Code, Format, amqqueue:get_name(Q))}).

%% Returns the value of `stop`: a code, and a message that names this queue.
stop(Code, Format, {resource, _, _, Name}) -> stop_with(Code, Format, [Name]).

stop_with(Code, Format, Values) ->
    #{code => Code, words => unicode:characters_to_binary(io_lib:format(Format, Values))}.
