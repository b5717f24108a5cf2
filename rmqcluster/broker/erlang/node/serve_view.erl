%% Starts a server on the Unix socket Path, through which the supervisor reads this broker. Returns once it listens.
%% view_socket.py describes the requests and answers. KeyDigest is the SHA-256 of the key that callers need, in base64.
%% Evaluate is evaluate_text.erl.
%% This is no module, so that a broker that cannot compile ours is still seen to be alive, and keeps its clients.
fun(Path, KeyDigest, Evaluate) ->
    _ = code:ensure_loaded(rabbit_db_cluster),
    ReadStatus = case erlang:function_exported(rabbit_db_cluster, cli_cluster_status, 0) of
        true -> fun() -> rabbit_db_cluster:cli_cluster_status() end;
        false -> fun() -> rabbit_mnesia:status() end end,
    Send = fun(Socket, Value) -> ok = gen_tcp:send(Socket, [rabbit_json:encode(Value), $\n]) end,

    %% RabbitMQ applies connection_max to each AMQP listener on its own, with Ranch's count of its connections.
    IsFull = fun(infinity) -> null; (Limit) ->
        try [Port || {listener, _, Protocol, _, Address, Port, _} <- rabbit_networking:node_listeners(node()),
            lists:member(Protocol, [amqp, 'amqp/ssl']),
            map_get(active_connections, ranch:info(rabbit_networking:ranch_ref(Address, Port))) >= Limit] =/= []
        catch _:_ -> null end
    end,
    %% While the RabbitMQ application is stopped, this sends nothing.
    SendView = fun(Socket) ->
        true = rabbit:is_running(),
        Send(Socket, #{alarms => rabbit_alarm:format_as_maps(rabbit_alarm:get_alarms())}),
        Status = ReadStatus(),
        {_, Running} = lists:keyfind(running_nodes, 1, Status),
        Send(Socket, #{
            full => IsFull(application:get_env(rabbit, connection_max, infinity)),
            drained => rabbit_maintenance:is_being_drained_local_read(node()),
            nodes => [#{name => Node, running => lists:member(Node, Running)}
                || {nodes, Types} <- Status, {_, Nodes} <- Types, Node <- Nodes]})
    end,

    Answer = fun(Socket) ->
        {ok, <<Key:32/binary, TimeoutMs:32, Size:32>>} = gen_tcp:recv(Socket, 40, 30000),
        true = base64:encode(crypto:hash(sha256, Key)) =:= KeyDigest,
        {ok, Timer} = timer:kill_after(TimeoutMs),
        case Size of
            0 -> SendView(Socket);
            _ -> {ok, Text} = gen_tcp:recv(Socket, Size), gen_tcp:send(Socket, [Evaluate(Text, TimeoutMs, 500), $\n])
        end,
        gen_tcp:close(Socket),
        timer:cancel(Timer)
    end,

    %% Each process serves one caller and starts the next, so a slow answer delays no other. If accepting fails, the
    %% next process tries a second later.
    Serve = fun Serve(Listener) ->
        Accepted = gen_tcp:accept(Listener),
        element(1, Accepted) =:= ok orelse timer:sleep(1000),
        spawn(fun() -> Serve(Listener) end),
        try Answer(element(2, Accepted)) catch _:_ -> ok end
    end,
    Caller = self(),
    %% A process of its own keeps the socket open after this call has returned.
    {Owner, Monitor} = spawn_monitor(fun() ->
        group_leader(whereis(init), self()),
        _ = file:delete(Path),
        {ok, Listener} = gen_tcp:listen(0, [{ifaddr, {local, Path}}, binary, {active, false}, {backlog, 128}]),
        spawn(fun() -> Serve(Listener) end),
        Caller ! {self(), listening},
        timer:sleep(infinity)
    end),
    receive {Owner, listening} -> null; {'DOWN', Monitor, _, _, Reason} -> error(Reason) end
end.
