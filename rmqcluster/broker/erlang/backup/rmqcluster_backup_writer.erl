%% Writes the batches of a backup into queues. No exchange routes them, so each keeps its exchange's name and its key.
%%
%% A restore's position is the number of the backup's batches that it has passed. It is kept in a global parameter, and
%% advances when a batch is confirmed. So an interruption repeats at most one batch, wherever the command is run again.
-module(rmqcluster_backup_writer).
-export([handle/2, positions/0]).
-import(rmqcluster_backup, [fail/2]).

parameter() -> rmqcluster_restore.
answer_ms() -> 60000.
%% Quorum queues keep in memory what is in the shared write-ahead log. It is rolled over after this many bytes.
roll_over_bytes() -> 64 * 1024 * 1024.
%% Free disk space is measured only every few seconds, and the write-ahead log is copied when it is rolled over.
disk_margin_bytes() -> 4 * roll_over_bytes().

%% Takes the lock that admits one restore at a time, and returns the positions. The lock ends with this process.
handle(#{<<"verb">> := <<"begin">>}, _) ->
    put(queues, rabbit_queue_type:init()),
    put(number, 0),
    put(unrolled_bytes, 0),
    #{is_locked => global:set_lock({parameter(), self()}, [node() | nodes()], 4), positions => positions()};
handle(#{<<"verb">> := <<"position">>, <<"restore">> := Restore, <<"position">> := Position}, _) ->
    set_position(Restore, Position);
handle(#{<<"verb">> := <<"write">>, <<"restore">> := Restore, <<"position">> := Position} = Request, Batch) ->
    Q = case rmqcluster_backup:lookup(Request) of [Queue] -> Queue; [] -> fail("it does not exist", []) end,
    Records = rmqcluster_backup_records:split(Batch),
    await_room(byte_size(Batch) + 1024 * length(Records)),
    await_confirms(maps:from_keys([write(Record, Q) || Record <- Records], true)),
    %% A classic queue that is being deleted also confirms what was on its way.
    rmqcluster_backup:lookup(Request) =:= [] andalso fail("it was deleted meanwhile", []),
    set_position(Restore, Position).

%% Returns the position of each unfinished restore, by its id.
positions() ->
    ok = case rabbit_khepri:is_enabled() of true -> khepri:fence(rabbit_khepri:get_store_id(), 10000); false -> ok end,
    case rabbit_runtime_parameters:value_global(parameter()) of
        not_found -> #{};
        Value -> rabbit_data_coercion:to_map(Value)
    end.

set_position(Restore, Position) ->
    Others = maps:remove(Restore, positions()),
    Positions = case Position of null -> Others; _ -> Others#{Restore => Position} end,
    %% These calls store the value as `rabbit_runtime_parameters` does, without a line in the log for each batch.
    case map_size(Positions) of
        0 -> rabbit_db_rtparams:delete(parameter());
        _ -> rabbit_db_rtparams:set(parameter(), Positions)
    end,
    #{}.

%% Sends one record to the queue, and returns the number under which it will be confirmed.
write({Form, _} = Record, Q) ->
    Number = put(number, get(number) + 1) + 1,
    case Form >= 3 andalso amqqueue:get_type(Q) =:= rabbit_stream_queue of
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

await_confirms(Pending) when map_size(Pending) =:= 0 -> ok;
await_confirms(Pending) ->
    receive
        {'$gen_cast', {queue_event, _, {osiris_written, _, undefined, Entries}}} ->
            await_confirms(maps:without([Number || {entry, Number} <- Entries], Pending));
        {'$gen_cast', {queue_event, Name, Event}} ->
            case rabbit_queue_type:handle_event(Name, Event, get(queues)) of
                {ok, Queues, Actions} ->
                    put(queues, Queues),
                    await_confirms(maps:without(confirmed(Actions), Pending));
                _ -> fail("~ts was deleted meanwhile", [rabbit_misc:rs(Name)])
            end
    after answer_ms() -> fail("it does not confirm messages", [])
    end.

%% Returns the numbers that these actions of a queue's client confirm. Fails if the queue has rejected a message.
confirmed(Actions) ->
    lists:keymember(rejected, 1, Actions)
        andalso fail("it has no majority, or is full; then start its consumers, or raise its length limit", []),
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
    Ask = fun(Function) -> erpc:call(Node, rabbit_disk_monitor, Function, [], 10000) end,
    case [Ask(get_disk_free), Ask(get_disk_free_limit)] of
        [Free, Limit] when is_number(Free) -> Limit + disk_margin_bytes() - Free;
        _ -> 0
    end.
