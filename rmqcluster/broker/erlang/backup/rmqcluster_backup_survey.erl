%% Counts the messages of all queues, and measures the members' disks. The queues are asked, because statistics lag.
-module(rmqcluster_backup_survey).
-export([run/0, queues/0, rows/1, type/1]).

answer_ms() -> 10000.
at_once() -> 500.

run() ->
    Disks = [Disk || Node <- rabbit_nodes:list_running(), Disk <- disk(Node)],
    #{queues => rows(element(2, queues())), disks => Disks, positions => rmqcluster_backup_writer:positions()}.

queues() -> rmqcluster_queue_records:current(answer_ms()).

%% Returns [VHost, Name, Type, Node, Messages, Bytes] for each queue. The counts are null if it does not answer.
rows([]) -> [];
rows(Queues) ->
    {Asked, Rest} = lists:split(min(at_once(), length(Queues)), Queues),
    Askers = [{Q, spawn_monitor(fun() -> exit(try {counted, counts(Q)} catch _:_ -> failed end) end)} || Q <- Asked],
    Until = erlang:monotonic_time(millisecond) + answer_ms(),
    Rows = [row(Q, answer(Asker, Until)) || {Q, Asker} <- Askers],
    rmqcluster_backup:keep_alive(),
    Rows ++ rows(Rest).

answer({Pid, Monitor}, Until) ->
    receive {'DOWN', Monitor, _, _, Answer} -> Answer
    after max(0, Until - erlang:monotonic_time(millisecond)) -> demonitor(Monitor, [flush]), exit(Pid, kill)
    end.

row(Q, Answer) ->
    {resource, VHost, queue, Name} = amqqueue:get_name(Q),
    [VHost, Name, type(Q) | case Answer of {counted, Counts} -> Counts; _ -> [node(), null, null] end].

type(Q) ->
    case amqqueue:get_type(Q) of
        rabbit_quorum_queue -> quorum;
        rabbit_stream_queue -> stream;
        rabbit_classic_queue -> classic;
        Other -> Other
    end.

counts(Q) -> counts(amqqueue:get_type(Q), Q).

counts(rabbit_quorum_queue, Q) ->
    {ok, _, {_, Node} = Leader} = ra:members(rmqcluster_backup_quorum:replicas(Q), answer_ms()),
    {ok, #{machine := Machine}, _} = ra:member_overview(Leader, answer_ms()),
    Sizes = maps:with([enqueue_message_bytes, checkout_message_bytes, discard_message_bytes,
        discard_checkout_message_bytes], Machine),
    [Node, map_get(num_messages, Machine), lists:sum(maps:values(Sizes))];
counts(rabbit_stream_queue, Q) ->
    Writer = rmqcluster_backup_stream:writer(Q),
    Node = node(Writer),
    Call = fun(Module, Function, Arguments) -> erpc:call(Node, Module, Function, Arguments) end,
    #{offset := Last, first_offset := First} = Call(osiris_counters, overview, [{osiris_writer, amqqueue:get_name(Q)}]),
    Stream = maps:with([name], amqqueue:get_type_state(Q)),
    Directory = unicode:characters_to_list(Call(osiris_log, directory, [Stream])),
    Segments = Call(filelib, wildcard, ["*.segment", Directory]),
    Bytes = lists:sum([Call(filelib, file_size, [filename:join(Directory, Segment)]) || Segment <- Segments]),
    %% The counters of a stream with one message equal those of an empty one.
    #{last_chunk_id := LastChunk} = osiris:get_stats(Writer),
    IsEmpty = LastChunk < maps:get(initial_offset, amqqueue:get_type_state(Q), 0),
    [Node, if IsEmpty -> 0; true -> max(1, Last + 1 - First) end, Bytes];
counts(_, Q) ->
    [{messages, Messages}, {message_bytes, Bytes}] = rabbit_amqqueue:info(Q, [messages, message_bytes]),
    [amqqueue:qnode(Q), Messages + 0, Bytes + 0].

%% Returns a member's [Node, FreeBytes, LimitBytes, ReplayBytes] in a list, which is empty if they are unknown.
disk(Node) ->
    try {rmqcluster_limits:disk(Node, answer_ms()), rmqcluster_limits:replay_bytes(Node, answer_ms())} of
        {{Free, Limit}, Replay} -> [[Node, Free - Replay, Limit, Replay]];
        _ -> []
    catch _:_ -> []
    end.
