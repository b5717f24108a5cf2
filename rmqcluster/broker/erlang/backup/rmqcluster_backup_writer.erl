%% Writes the batches of a backup into queues. No exchange routes them, so each keeps its exchange's name and its key.
%%
%% A queue's position is the number of its saved messages that an unfinished restore has written. It advances when a
%% batch is confirmed, so an interruption repeats at most one batch. It is kept in the queue's own record, and so it is
%% gone once the queue is deleted: a new queue of that name gets all messages again.
-module(rmqcluster_backup_writer).
-export([handle/2, positions/0, setting/2, dead_letters/1, deleted/0]).
-import(rmqcluster_backup, [fail/2]).

%% The name of the lock, and the key among a queue's options.
key() -> rmqcluster_restore.
answer_ms() -> 60000.
saving_ms() -> 3000.
%% Quorum queues keep in memory what is in the shared write-ahead log. It is rolled over after this many bytes.
roll_over_bytes() -> 64 * 1024 * 1024.
%% Free disk space is measured only every few seconds, and the write-ahead log is copied when it is rolled over.
disk_margin_bytes() -> 4 * roll_over_bytes().

%% Takes the lock that admits one restore at a time, and returns the positions. The lock ends with this process.
handle(#{<<"verb">> := <<"begin">>}, _) ->
    %% The queues may be new, and one that came back empty would keep its position. A member that does not answer
    %% holds nothing up, since the others are a majority or nothing is confirmed.
    _ = (catch rmqcluster_ra:save_names([node() | nodes()], saving_ms())),
    put(number, 0),
    put(unrolled_bytes, 0),
    put(queues, rabbit_queue_type:init()),
    #{is_locked => global:set_lock({key(), self()}, [node() | nodes()], 4), positions => positions()};
handle(#{<<"verb">> := <<"positions">>}, _) -> #{positions => positions()};
handle(#{<<"verb">> := <<"hold">>, <<"queues">> := Queues, <<"grace_ms">> := GraceMs}, _) ->
    rmqcluster_backup_hold:start([rabbit_misc:r(VHost, queue, Name) || [VHost, Name] <- Queues], GraceMs),
    #{};
handle(#{<<"verb">> := <<"forget">>, <<"restore">> := Restore}, _) ->
    Forget = fun(Q) -> amqqueue:set_options(Q, maps:remove(key(), amqqueue:get_options(Q))) end,
    [begin rabbit_amqqueue:update(amqqueue:get_name(Q), Forget), report_work() end
        || {Q, #{restore := Id}} <- unfinished(), Id =:= Restore],
    #{};
%% A problem concerns only this queue. A shortage concerns all of them.
handle(#{<<"verb">> := <<"write">>, <<"vhost">> := VHost, <<"name">> := Name} = Request, Batch) ->
    %% The command sends a batch before it knows the fate of the previous one, which that batch must not overtake.
    put({is_broken, VHost, Name}, true) =:= undefined orelse fail("an earlier batch has failed", []),
    Records = rmqcluster_backup_records:split(Batch),
    try await_room(byte_size(Batch) + 1024 * length(Records)) of
        ok ->
            write(Records, Request),
            erase({is_broken, VHost, Name}),
            #{}
    catch throw:{problem, Shortage} -> #{shortage => Shortage}
    end.

%% Tells the command that work goes on. Unlike `keep_alive`, it carries on if the command has ended.
report_work() -> try rmqcluster_backup:keep_alive() catch exit:normal -> ok end.

%% Returns, by the id of each unfinished restore, [VHost, Name, Position, Shifts, IsDrained] for each of its queues.
%% Shifts are the least and the most that a stream's offsets have grown, or null. IsDrained tells whether consumers or a
%% delay explain why restored messages have left the queue.
positions() ->
    maps:groups_from_list(fun({_, #{restore := Restore}}) -> Restore end,
        fun({Q, #{position := Position, shifts := Shifts}}) ->
            {resource, VHost, queue, Name} = amqqueue:get_name(Q),
            [VHost, Name, Position, Shifts, is_drained(Q)]
        end, unfinished()).

unfinished() ->
    rmqcluster_metadata:catch_up(10000),
    [{Q, Progress} || Q <- rmqcluster_queue_records:up(), #{} = Progress <- [progress(Q)]].

progress(Q) -> maps:get(key(), amqqueue:get_options(Q), none).

is_drained(Q) ->
    IsDelay = dead_letters(Q) andalso setting(<<"message-ttl">>, Q) =/= undefined,
    IsDelay orelse case catch rabbit_amqqueue:stat(Q) of {ok, _, Consumers} -> Consumers > 0; _ -> false end.

%% Returns the lower of what the queue's argument and its policy set for this key, or undefined.
setting(Key, Q) -> rabbit_queue_type_util:args_policy_lookup(Key, fun erlang:min/2, Q).

dead_letters(Q) -> setting(<<"dead-letter-exchange">>, Q) =/= undefined.

write(Records, #{<<"restore">> := Restore, <<"position">> := Position, <<"messages">> := Messages} = Request) ->
    Q = case rmqcluster_backup:lookup(Request) of [Queue] -> Queue; [] -> fail("it does not exist", []) end,
    Type = amqqueue:get_type(Q),
    HasOffsets = Type =:= rabbit_stream_queue andalso element(1, hd(Records)) =:= 5,
    #{shifts := Shifts} = case Position of
        0 ->
            First = case HasOffsets of true -> rmqcluster_backup_append:first_shifts(Q, Records); false -> null end,
            set_progress(Q, Restore, fun(_) -> #{restore => Restore, position => 0, shifts => First} end);
        _ -> of_restore(progress(Q), Restore)
    end,
    Entries = [Record || {Form, _} = Record <- Records, Form =/= 5],
    NewShifts = if
        HasOffsets -> rmqcluster_backup_append:write(Q, Records, Shifts, Request);
        Type =:= rabbit_quorum_queue -> rmqcluster_backup_enqueue:write(Q, Entries, Request), null;
        true -> await_confirms(amqqueue:get_name(Q), maps:from_keys([publish(E, Q) || E <- Entries], true)), null
    end,
    %% This also notices a queue that has confirmed the batch while it was being deleted.
    set_progress(Q, Restore, fun
        (none) -> none;
        (Progress) -> Progress#{position := Position + Messages, shifts := NewShifts}
    end).

of_restore(#{restore := Restore} = Progress, Restore) -> Progress;
of_restore(_, _) -> deleted().

deleted() -> fail("it was deleted during the restore", []).

%% Changes the progress in the queue's record, and returns it.
set_progress(Q, Restore, Change) ->
    Update = fun(Now) ->
        amqqueue:set_options(Now, maps:put(key(), Change(progress(Now)), amqqueue:get_options(Now)))
    end,
    case rabbit_amqqueue:update(amqqueue:get_name(Q), Update) of
        not_found -> deleted();
        {error, Reason} -> fail("its position cannot be stored: ~0tP", [Reason, 6]);
        Updated -> of_restore(progress(Updated), Restore)
    end.

%% Sends one record to a classic queue, or to a stream without its offset. Returns the number that will be confirmed.
publish({Form, _} = Record, Q) ->
    Number = put(number, get(number) + 1) + 1,
    case (Form =:= 3 orelse Form =:= 4) andalso amqqueue:get_type(Q) =:= rabbit_stream_queue of
        true ->
            ok = osiris:write(amqqueue:get_pid(Q), undefined, {entry, Number}, rmqcluster_backup_records:entry(Record));
        false ->
            Message = rmqcluster_backup_records:message(Record, amqqueue:get_name(Q)),
            case rabbit_queue_type:deliver([Q], Message, #{correlation => Number}, get(queues)) of
                {ok, Queues, Actions} -> put(queues, Queues), confirmed(Actions);
                _ -> fail("it does not answer", [])
            end
    end,
    Number.

await_confirms(_, Pending) when map_size(Pending) =:= 0 -> ok;
await_confirms(Name, Pending) ->
    receive
        {'$gen_cast', {queue_event, Name, {osiris_written, _, undefined, Entries}}} ->
            await_confirms(Name, maps:without([Number || {entry, Number} <- Entries], Pending));
        {'$gen_cast', {queue_event, Name, Event}} ->
            case rabbit_queue_type:handle_event(Name, Event, get(queues)) of
                {ok, Queues, Actions} ->
                    put(queues, Queues),
                    await_confirms(Name, maps:without(confirmed(Actions), Pending));
                _ -> deleted()
            end;
        {'$gen_cast', {queue_event, _, _}} -> await_confirms(Name, Pending)  % of a queue that has failed
    after answer_ms() -> fail("it does not confirm messages", [])
    end.

%% Returns the numbers that these actions of a queue's client confirm. Fails if the queue has rejected a message.
confirmed(Actions) ->
    lists:keymember(rejected, 1, Actions)
        andalso fail("it is full; start its consumers, or raise its length limit", []),
    [Number || {settled, _, Numbers} <- Actions, Number <- Numbers].

%% Waits until every running member has room for a batch. No alarm holds this process back as it would a publisher.
await_room(Bytes) ->
    Members = [Node || Node <- [node() | nodes()], is_pid(catch erpc:call(Node, erlang, whereis, [rabbit_sup], 10000))],
    put(unrolled_bytes, get(unrolled_bytes) + Bytes),
    IsShort = lists:any(fun(Node) -> memory_shortfall(Node, Bytes) > 0 end, Members),
    (IsShort orelse get(unrolled_bytes) > roll_over_bytes()) andalso begin
        lists:foreach(fun rabbit_quorum_queue:wal_force_roll_over/1, Members),
        put(unrolled_bytes, 0)
    end,
    lists:foreach(fun(Node) ->
        Name = atom_to_binary(Node),
        rmqcluster_backup:await(fun() -> memory_shortfall(Node, Bytes) end,
            <<Name/binary, " is close to its memory alarm; let consumers catch up, or give it more memory">>),
        rmqcluster_backup:await(fun() -> disk_shortfall(Node) end,
            <<Name/binary, " is close to its disk alarm; let consumers catch up, or give it more disk space">>)
    end, Members).

%% A fifth of the alarm's limit stays free, because the garbage collection of a long queue takes much memory at once.
memory_shortfall(Node, Bytes) -> 3 * Bytes - rmqcluster_backup:spare_memory(Node, 0.8).

%% Returns the bytes that a member's disk lacks. A member that cannot measure its disk has no disk alarm either.
disk_shortfall(Node) ->
    case rmqcluster_limits:disk(Node, 10000) of
        {Free, Limit} -> Limit + disk_margin_bytes() - Free;
        unknown -> 0
    end.
