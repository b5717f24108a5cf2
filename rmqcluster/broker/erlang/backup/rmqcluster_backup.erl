%% Serves one command or service that saves or restores messages. connection.py is its other side.
%% A packet is the length of a JSON object, that object, and a batch of records, which may be empty. The process ends
%% with the command, and leaves nothing behind but a restore's position.
-module(rmqcluster_backup).
-export([serve/1, send/2, receive_packet/0, keep_alive/0, await/2, attempt/1, fail/2, lookup/1, spare_memory/2]).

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
    case attempt(fun() -> handle(Request, Batch) end) of
        {Answer, Records} -> send(Answer, Records);
        Answer -> send(Answer, <<>>)
    end,
    erlang:garbage_collect(),  % This process may now be idle for long, and would keep large binaries.
    serve_requests().

%% Returns what Fun returns or, if it fails, a map with the `problem`.
attempt(Fun) ->
    try Fun() catch
        throw:{problem, Text} -> #{problem => Text};
        %% The reason is cut short, because it may hold a message.
        error:Reason:Stack -> #{problem => text("~0tP in ~0tP", [Reason, 6, hd(Stack), 4])};
        exit:Reason when Reason =/= normal -> #{problem => text("~0tP", [Reason, 6])}
    end.

handle(#{<<"verb">> := <<"survey">>}, _) -> rmqcluster_backup_survey:run();
handle(#{<<"verb">> := <<"cut">>, <<"step">> := Step} = Request, _) ->
    keep_alive(),
    rmqcluster_backup_cut:step(Step, Request);
handle(#{<<"verb">> := <<"replay">>, <<"step">> := Step} = Request, Data) ->
    keep_alive(),
    rmqcluster_replay:step(Step, Request, Data);
handle(#{<<"verb">> := <<"evaluate">>, <<"ms">> := Ms}, Text) ->
    keep_alive(),
    {ok, Tokens, _} = erl_scan:string(unicode:characters_to_list(Text)),
    {ok, Expressions} = erl_parse:parse_exprs(Tokens),
    %% A process of its own keeps the expression's garbage and stray messages away from this one.
    Evaluate = fun() -> base64:decode(element(2, erl_eval:exprs(Expressions, []))) end,
    {#{}, erpc:call(node(), Evaluate, Ms)};
handle(Request, Batch) -> rmqcluster_backup_writer:handle(Request, Batch).

%% Returns the queue that a request names, in a list that is empty if there is none.
lookup(#{<<"vhost">> := VHost, <<"name">> := Name}) ->
    case rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)) of
        {ok, Q} -> [Q];
        {error, not_found} -> []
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
    case rmqcluster_limits:memory(Node, 10000) of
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
