%% Serves one command that saves or restores messages. message_requests.py is its other side.
%% A packet is the length of a JSON object, that object, and a batch of records, which may be empty. The process ends
%% with the command, and leaves nothing behind but a restore's position.
-module(rmqcluster_backup).
-export([serve/1, send_batch/2, keep_alive/0, await/2, fail/2, lookup/1, spare_memory/2]).
-export([batch_messages/0, batch_bytes/0]).

batch_messages() -> 1000.
batch_bytes() -> 4 * 1024 * 1024.
patience_ms() -> 60000.

serve(Relay) ->
    group_leader(whereis(init), self()),  % the caller's is on the node of the command
    put(relay, Relay),
    put(relay_monitor, monitor(process, Relay)),
    {ok, Version} = application:get_key(rabbit, vsn),
    send(#{version => list_to_binary(Version)}, <<>>),
    serve_requests().

serve_requests() ->
    {Request, Batch} = receive_packet(),
    Answer = try handle(Request, Batch) catch
        throw:{problem, Text} -> #{problem => Text};
        throw:{refusal, Text} -> #{refusal => Text};
        %% The reason is cut short, because it may hold a message.
        error:Reason:Stack -> #{problem => text("~0tP in ~0tP", [Reason, 6, hd(Stack), 4])};
        exit:Reason when Reason =/= normal -> #{problem => text("~0tP", [Reason, 6])}
    end,
    send(Answer, <<>>),
    serve_requests().

handle(#{<<"verb">> := <<"survey">>}, _) -> rmqcluster_backup_survey:run();
handle(#{<<"verb">> := <<"read">>} = Request, _) ->
    await_memory(),
    case [{amqqueue:get_type(Q), Q} || Q <- lookup(Request)] of
        [{rabbit_quorum_queue, Q}] -> rmqcluster_backup_quorum:read(Q, Request);
        [{rabbit_stream_queue, Q}] -> rmqcluster_backup_stream:read(Q, Request);
        _ -> #{deleted => true}
    end;
handle(Request, Batch) -> rmqcluster_backup_writer:handle(Request, Batch).

%% Returns the queue that a request names, in a list that is empty if there is none.
lookup(#{<<"vhost">> := VHost, <<"name">> := Name}) ->
    case rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)) of
        {ok, Q} -> [Q];
        {error, not_found} -> []
    end.

%% Sends a batch that was read, and returns when the command has taken it and this broker has memory for the next.
send_batch(Facts, Records) ->
    send(Facts#{batch => true}, Records),
    {#{<<"verb">> := <<"next">>}, _} = receive_packet(),
    await_memory().

%% A shortage of memory is a refusal, which ends the whole backup, and not a problem of one queue.
await_memory() ->
    try await(fun() -> -spare_memory(node(), 0.9) end, <<>>)
    catch throw:{problem, _} -> throw({refusal, text("~ts is close to its memory alarm", [node()])})
    end.

%% Tells the command that work goes on, and ends this process if the command has ended.
keep_alive() ->
    Monitor = get(relay_monitor),
    receive {'DOWN', Monitor, _, _, _} -> exit(normal) after 0 -> send(#{working => true}, <<>>) end.

%% Waits until Shortfall returns no more than 0. Fails with Problem if that number has not fallen for a minute.
await(Shortfall, Problem) -> await(Shortfall, Problem, infinity, 0).

await(Shortfall, Problem, Lowest, Until) ->
    Now = erlang:monotonic_time(millisecond),
    case Shortfall() of
        Missing when Missing =< 0 -> ok;
        Missing when Missing >= Lowest, Now > Until -> throw({problem, Problem});
        Missing ->
            keep_alive(),
            timer:sleep(200),
            NewUntil = case Missing < Lowest of true -> Now + patience_ms(); false -> Until end,
            await(Shortfall, Problem, min(Missing, Lowest), NewUntil)
    end.

%% Returns how far a member is below this share of its memory alarm. If that alarm is disabled, its limit is an atom.
spare_memory(Node, Share) ->
    case erpc:call(Node, vm_memory_monitor, get_memory_use, [bytes], 10000) of
        {Used, Limit} when is_number(Limit) -> round(Share * Limit) - Used;
        _ -> 1 bsl 50
    end.

%% Ends the request with a problem for the operator.
fail(Format, Values) -> throw({problem, text(Format, Values)}).

text(Format, Values) -> unicode:characters_to_binary(io_lib:format(Format, Values)).

send(Object, Records) ->
    Json = iolist_to_binary(rabbit_json:encode(Object)),
    get(relay) ! {packet, iolist_to_binary([<<(byte_size(Json)):32>>, Json, Records])},
    ok.

receive_packet() ->
    Monitor = get(relay_monitor),
    receive
        {packet, <<Size:32, Json:Size/binary, Batch/binary>>} -> {rabbit_json:decode(Json), Batch};
        {'DOWN', Monitor, _, _, _} -> exit(normal)
    end.
