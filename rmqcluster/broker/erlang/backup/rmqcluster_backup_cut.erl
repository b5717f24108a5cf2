%% Takes the steps of a cut on one member, for the queues that it leads. cut.py explains them, and gives the orders.
%%
%% From `list` to `mark`, each queue has a process of its own, so that no queue waits for another. That process then
%% hands over its *reader*, a map that only the module of the queue's type understands.
-module(rmqcluster_backup_cut).
-export([step/2, await/2, apart/1, has_room/0, reserve/1, charge/1, begin_parts/1, add/2, add_damage/3]).

part_bytes() -> 4 * 1024 * 1024.
%% How much all queues of a member together may read ahead, before the log drops it.
kept_bytes() -> 64 * 1024 * 1024.
%% How many workers may have a file open. Thousands would use up the broker's file descriptors.
gates() -> 8.
answer_ms() -> 10000.

%% Returns the durable queues, each with the id of its replicas, and the members that are connected.
step(<<"queues">>, _) ->
    {IsCurrent, All} = rmqcluster_backup_survey:queues(),
    Queues = [Q || Q <- All, amqqueue:is_durable(Q), amqqueue:get_exclusive_owner(Q) =:= none],
    Members = try rabbit_nodes:list_members() catch error:undef -> nodes() end,
    #{is_current => IsCurrent, queues => [names(Q) ++ [rmqcluster_backup_survey:type(Q), id(Q)] || Q <- Queues],
        members => [node() | [Node || Node <- nodes(), lists:member(Node, Members)]]};
step(<<"count">>, #{<<"queues">> := Wanted}) ->
    Found = [rmqcluster_backup:lookup(#{<<"vhost">> => VHost, <<"name">> => Name}) || [VHost, Name] <- Wanted],
    #{queues => rmqcluster_backup_survey:rows(lists:append(Found))};
%% Returns [Id, Replica, Rank] for each replica here. Rank is null unless it leads; of two leaders the higher is newer.
step(<<"locate">>, _) ->
    #{replicas => rmqcluster_backup_quorum:locate() ++ rmqcluster_backup_stream:locate()};
step(<<"list">>, #{<<"queues">> := Jobs, <<"members">> := Members}) ->
    Server = self(),
    Room = atomics:new(1, []),
    atomics:put(Room, 1, min(kept_bytes(), rmqcluster_backup:spare_memory(node(), 0.9) div 4)),
    get(gates) =:= undefined andalso put(gates, [spawn(fun() -> gate(monitor(process, Server)) end)
        || _ <- lists:seq(1, gates())]),
    Gates = list_to_tuple(get(gates)),
    Workers = [{Number, spawn(fun() -> work(Server, Room, element(Number rem gates() + 1, Gates), Job) end)}
        || #{<<"number">> := Number} = Job <- Jobs],
    Listings = answers(listed, Workers),
    put(workers, [Worker || {Number, _} = Worker <- Workers, not is_map_key(problem, map_get(Number, Listings))]),
    %% A dead letter that has left a queue before its listing must reach its target before that is marked. It has, once
    %% a later call has crossed the same link.
    Others = [Node || Node <- nodes(), lists:member(atom_to_binary(Node), Members)],
    erpc:multicall(Others, erlang, node, [], answer_ms()),
    #{queues => as_rows(Listings)};
step(<<"mark">>, _) ->
    Workers = taken(workers),
    [Worker ! mark || {_, Worker} <- Workers],
    {Failed, Marked} = lists:partition(fun({_, Answer}) -> is_map_key(problem, Answer) end,
        lists:sort(maps:to_list(answers(marked, Workers)))),
    put(readers, taken(readers) ++ Marked),
    #{queues => as_rows(maps:from_list(Failed))};
%% Sends the parts. `again` has [Number, Last] for each stream whose entries up to Last are to be read once more.
step(<<"read">>, #{<<"again">> := Again}) ->
    put(unacknowledged, 0),
    erase(shortage),
    Lasts = maps:from_list([{Number, Last} || [Number, Last] <- Again]),
    Results = read_all(taken(readers), Lasts),
    await_acknowledgement(),
    #{queues => Results}.

taken(Key) -> case erase(Key) of undefined -> []; List -> List end.

as_rows(Answers) -> [[Number, Answer] || {Number, Answer} <- maps:to_list(Answers)].

names(Q) ->
    {resource, VHost, queue, Name} = amqqueue:get_name(Q),
    [VHost, Name].

id(Q) ->
    case {rmqcluster_backup_survey:type(Q), amqqueue:get_pid(Q), amqqueue:get_type_state(Q)} of
        {quorum, {Server, _}, _} -> Server;
        {stream, _, #{name := Stream}} -> unicode:characters_to_binary(Stream);
        _ -> null
    end.

module(<<"quorum">>) -> rmqcluster_backup_quorum;
module(<<"stream">>) -> rmqcluster_backup_stream.

work(Server, Room, Gate, #{<<"number">> := Number, <<"type">> := Type} = Job) ->
    monitor(process, Server),
    put(room, Room),
    put(gate, Gate),
    Module = module(Type),
    case attempt(fun() -> Module:list(Job) end) of
        {Listing, Reader} ->
            Server ! {listed, Number, self(), Listing},
            Answer = attempt(fun() -> (Module:mark(follow(Module, Module:follow(Reader), 4)))#{module => Module} end),
            Server ! {marked, Number, self(), Answer};
        Problem -> Server ! {listed, Number, self(), Problem}
    end.

%% Lets a reader keep up with its queue until the mark. The pauses grow while nothing happens.
follow(Module, Reader, Ms) ->
    receive
        mark -> Reader;
        {'DOWN', _, _, _, _} -> exit(normal)
    after Ms ->
        case Module:follow(Reader) of
            Reader -> follow(Module, Reader, min(4 * Ms, answer_ms()));
            Advanced -> follow(Module, Advanced, 4)
        end
    end.

attempt(Fun) ->
    rmqcluster_backup:attempt(fun() ->
        try Fun() catch
            exit:{timeout, _} -> rmqcluster_backup:fail("its leader does not answer", []);
            exit:{_, {_, _, _}} -> rmqcluster_backup:fail("its leader has stopped", [])
        end
    end).

%% Returns each worker's answer, by its queue's number. It waits as long as answers keep coming.
answers(Tag, Workers) -> answers(Tag, maps:from_list(Workers), #{}, 0).

answers(_, Awaited, Answers, _) when map_size(Awaited) =:= 0 -> Answers;
answers(Tag, Awaited, Answers, SilentMs) ->
    receive
        {Tag, Number, Worker, Answer} when map_get(Number, Awaited) =:= Worker ->
            answers(Tag, maps:remove(Number, Awaited), Answers#{Number => Answer}, 0);
        {Tag, _, _, _} -> answers(Tag, Awaited, Answers, SilentMs)
    after 1000 ->
        rmqcluster_backup:keep_alive(),
        case SilentMs < 2 * answer_ms() of
            true -> answers(Tag, Awaited, Answers, SilentMs + 1000);
            false ->
                GiveUp = fun(_, Worker) -> exit(Worker, kill), #{problem => <<"its leader does not answer">>} end,
                maps:merge(Answers, maps:map(GiveUp, Awaited))
        end
    end.

%% Returns the first value of Poll that is not false. Fails with Problem if none comes in time.
await(Poll, Problem) -> await(Poll, Problem, erlang:monotonic_time(millisecond) + answer_ms(), 1).

await(Poll, Problem, Until, Ms) ->
    case Poll() of
        false ->
            erlang:monotonic_time(millisecond) > Until andalso rmqcluster_backup:fail(Problem, []),
            timer:sleep(Ms),
            await(Poll, Problem, Until, min(Ms + 1, 20));
        Value -> Value
    end.

%% Runs Fun in a process of its own, whose files are closed however it ends, and fails as `erpc:call` does.
%% Workers take turns.
apart(Fun) ->
    Call = fun() -> try {ok, erpc:call(node(), Fun, answer_ms())} catch Class:Reason -> {Class, Reason} end end,
    Outcome = case get(gate) of
        undefined -> Call();
        Gate ->
            Gate ! {self(), Call},
            receive {Gate, Passed} -> Passed; {'DOWN', _, _, _, _} -> exit(normal) end
    end,
    case Outcome of
        {ok, Value} -> Value;
        {error, Error} -> error(Error);
        {_, Other} -> exit(Other)
    end.

gate(Monitor) ->
    receive
        {Worker, Call} -> Worker ! {self(), Call()}, erlang:garbage_collect(), gate(Monitor);
        {'DOWN', Monitor, _, _, _} -> ok
    end.

%% These three keep the account of what the workers read ahead. A reservation leaves a quarter for the margins.
has_room() -> atomics:get(get(room), 1) > 0.

reserve(Bytes) -> atomics:sub_get(get(room), 1, Bytes) >= kept_bytes() div 4 orelse begin charge(-Bytes), false end.

charge(Bytes) -> atomics:sub(get(room), 1, Bytes).

read_all([], _) -> [];
read_all([{Number, #{module := Module} = Reader} | Readers], Lasts) ->
    put(part, empty_part(#{queue => Number, kind => listed})),
    Read = case get(shortage) of
        undefined -> attempt(fun() -> Module:read(Reader#{again => maps:get(Number, Lasts, none)}) end);
        Shortage -> Shortage
    end,
    send_part(),
    [[Number, Read] | read_all(Readers, Lasts)].

%% The rows that are added from now on are of this kind: `listed`, `in_motion` or `again`.
begin_parts(Kind) ->
    send_part(),
    put(part, (get(part))#{kind := Kind}).

empty_part(Part) ->
    (maps:with([queue, kind], Part))#{rows => <<>>, records => [], messages => 0, bytes => 0, lanes => #{},
        damage => []}.

%% Adds the records of the indexes from First to Last to the current part, and sends that when it is full.
add({First, Last, Lane, Messages}, Added) ->
    #{rows := Rows, records := Records, messages := Count, bytes := Bytes, lanes := Lanes} = Part = get(part),
    Size = iolist_size(Added),
    put(part, Part#{rows := <<Rows/binary, First:64, Lane, Messages:32, Size:32>>, records := [Added | Records],
        messages := Count + Messages, bytes := Bytes + Size, lanes := Lanes#{Lane => Last}}),
    Bytes + Size + byte_size(Rows) >= part_bytes() andalso begin send_part(), await_turn() end.

add_damage(Index, Lane, Messages) ->
    put(part, maps:update_with(damage, fun(Damage) -> [[Index, Lane, Messages] | Damage] end, get(part))).

send_part() ->
    case put(part, empty_part(get(part))) of
        #{rows := <<>>, damage := []} -> ok;
        #{rows := Rows, records := Records, bytes := Bytes, lanes := Lanes} = Part ->
            Facts = (maps:with([queue, kind, messages, bytes, damage], Part))#{lanes => as_rows(Lanes),
                first => case Rows of <<First:64, _/binary>> -> First; <<>> -> null end},
            Unacknowledged = get(unacknowledged) + Bytes + byte_size(Rows),
            IsAwaited = Unacknowledged >= part_bytes(),
            IsAwaited andalso await_acknowledgement(),
            rmqcluster_backup:send(Facts#{part => true, awaits => IsAwaited},
                [<<(byte_size(Rows) div 17):32>>, Rows | lists:reverse(Records)]),
            IsAwaited andalso put(is_awaiting, true),
            put(unacknowledged, case IsAwaited of true -> 0; false -> Unacknowledged end)
    end.

%% One part is read while the one before it is being stored, and no more.
await_acknowledgement() ->
    erase(is_awaiting) =:= true andalso ({#{<<"verb">> := <<"next">>}, _} = rmqcluster_backup:receive_packet()).

%% Waits until this broker has memory for the next part. A lasting shortage ends the reading of all its queues.
await_turn() ->
    Shortfall = fun() -> -rmqcluster_backup:spare_memory(node(), 0.9) end,
    Problem = <<(atom_to_binary(node()))/binary, " is close to its memory alarm">>,
    try rmqcluster_backup:await(Shortfall, Problem)
    catch throw:{problem, _} = Thrown -> put(shortage, #{problem => Problem}), throw(Thrown)
    end.
