%% Starts a server on the Unix socket Path, through which the supervisor asks this broker what it sees. Returns once it
%% listens.
%% Each caller gets two lines of JSON. The first has the alarms; it needs no peer, so it comes at once. The second lists
%% the nodes as the management API does, and says whether this broker is drained or at its connection limit. While the
%% RabbitMQ application is stopped, callers get no answer.
fun(Path) ->
    _ = code:ensure_loaded(rabbit_db_cluster),
    ReadStatus = case erlang:function_exported(rabbit_db_cluster, cli_cluster_status, 0) of
        true -> fun() -> rabbit_db_cluster:cli_cluster_status() end;
        false -> fun() -> rabbit_mnesia:status() end end,
    Send = fun(Socket, Value) -> ok = gen_tcp:send(Socket, [rabbit_json:encode(Value), $\n]) end,
    Answer = fun(Socket) ->
        true = rabbit:is_running(),
        Send(Socket, #{alarms => rabbit_alarm:format_as_maps(rabbit_alarm:get_alarms())}),
        Status = ReadStatus(),
        {_, Running} = lists:keyfind(running_nodes, 1, Status),
        Send(Socket, #{
            full => case application:get_env(rabbit, connection_max, infinity) of
                infinity -> null;
                Limit -> length(rabbit_networking:local_connections()) >= Limit end,
            drained => rabbit_maintenance:is_being_drained_local_read(node()),
            nodes => [#{name => Node, running => lists:member(Node, Running)}
                || {nodes, Types} <- Status, {_, Nodes} <- Types, Node <- Nodes]})
    end,

    %% Each process serves one caller and starts the next, so a slow answer delays no other. If accepting fails, the
    %% next process tries a second later.
    Serve = fun Serve(Listener) ->
        Accepted = gen_tcp:accept(Listener),
        element(1, Accepted) =:= ok orelse timer:sleep(1000),
        spawn(fun() -> Serve(Listener) end),
        {ok, Timer} = timer:kill_after(30000),
        try Answer(element(2, Accepted)) catch _:_ -> ok end,
        timer:cancel(Timer)
    end,
    Caller = self(),
    %% A process of its own keeps the socket open after this call has returned.
    {Owner, Monitor} = spawn_monitor(fun() ->
        group_leader(whereis(init), self()),
        _ = file:delete(Path),
        {ok, Listener} = gen_tcp:listen(0, [{ifaddr, {local, Path}}, {active, false}]),
        spawn(fun() -> Serve(Listener) end),
        Caller ! {self(), listening},
        timer:sleep(infinity)
    end),
    receive {Owner, listening} -> null; {'DOWN', Monitor, _, _, Reason} -> error(Reason) end
end.
