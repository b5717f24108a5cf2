%% Returns what this broker can see of the use of classic queues, on whichever member they live. A bad link may keep a
%% queue from learning of its clients, so the evidence is taken where they are connected.
%% - `attached` lists those of Queues that a client of this broker has published to, consumes from, or has polled.
%% - `traffic` lists {Queue, Count}, where a rise of Count means that messages may have been sent to the queue. It
%%   shows the senders that do not stay attached: short connections, dead letters, and the broker's own messages.
%% AllQueues also has the queues of other types, whose dead letters may go to one of Queues.
fun(Queues, AllQueues) ->
    %% In every protocol, a client's process monitors the classic queues that it uses, and so do shovels and the workers
    %% for at-least-once dead letters. The only others that keep such a monitor are registered, or are message stores.
    IsClient = fun(Process) ->
        process_info(Process, registered_name) =:= [] andalso case proc_lib:initial_call(Process) of
            {Module, _, _} -> Module =/= rabbit_msg_store;
            false -> false end end,
    ByPid = maps:from_list([{amqqueue:get_pid(Queue), Queue} || Queue <- Queues]),
    MonitorsOf = fun(Processes) ->
        [{Process, Monitors} || Process <- Processes,
            {monitors, [_ | _] = Monitors} <- [process_info(Process, monitors)]] end,
    %% Each process answers only when it is scheduled, so on a busy broker many are asked at once. The workers must not
    %% refer to ByPid, or each would get a copy of all queues.
    InParallel = fun Split(Processes) ->
        {Batch, Rest} = try lists:split(200, Processes) catch error:badarg -> {Processes, []} end,
        {_, Monitor} = spawn_monitor(fun() -> exit({monitors, MonitorsOf(Batch)}) end),
        [Monitor | case Rest of [] -> []; _ -> Split(Rest) end] end,
    Await = fun(Monitor) -> receive {'DOWN', Monitor, _, _, Result} -> {monitors, Rows} = Result, Rows end end,
    Candidates = [Process || Queues =/= [], Process <- processes(), not is_map_key(Process, ByPid)],
    AttachedPids = [Pid || {Process, Monitors} <- lists:flatmap(Await, InParallel(Candidates)),
        Pids <- [[Monitored || {process, Monitored} <- Monitors, is_map_key(Monitored, ByPid)]],
        Pids =/= [], IsClient(Process), Pid <- Pids],
    Attached = [map_get(Pid, ByPid) || Pid <- lists:usort(AttachedPids)],

    %% Nothing counts dead letters by queue. So this broker's total counts for each queue that any of them can reach.
    Counters = try seshat:counters(rabbit_global_counters) catch error:undef ->
        seshat:overview(rabbit_global_counters) end,
    DeadLetters = lists:sum([Count || {Labels, Counts} <- maps:to_list(Counters),
        Pairs <- [if is_map(Labels) -> maps:to_list(Labels); true -> Labels end],
        lists:member({dead_letter_strategy, at_most_once}, Pairs), Count <- maps:values(Counts)]),
    Setting = fun(Queue, Name) -> case rabbit_misc:table_lookup(amqqueue:get_arguments(Queue), <<"x-", Name/binary>>) of
        {_, Value} -> Value;
        undefined -> rabbit_policy:get(Name, Queue) end end,
    RunsHere = fun(Queue) -> case amqqueue:get_pid(Queue) of
        {RaName, _} -> whereis(RaName) =/= undefined;
        Pid -> is_pid(Pid) andalso node(Pid) =:= node() end end,
    %% A route is {Destination, RoutingKey}. The key is undefined where each message keeps its own.
    FirstRoutes = [{rabbit_misc:r(amqqueue:get_vhost(Queue), exchange, Exchange),
            Setting(Queue, <<"dead-letter-routing-key">>)}
        || DeadLetters > 0, Queues =/= [], Queue <- AllQueues, RunsHere(Queue),
            Exchange <- [Setting(Queue, <<"dead-letter-exchange">>)], is_binary(Exchange)],
    AddTo = fun({Key, Value}, Lists) -> Lists#{Key => [Value | maps:get(Key, Lists, [])]} end,
    Bound = lists:foldl(AddTo, #{}, [{{Source, Key}, Destination} || FirstRoutes =/= [],
        {binding, Source, BindingKey, Destination, _} <- rabbit_binding:list_explicit(),
        Key <- [BindingKey, undefined]]),
    NextRoutes = fun
        ({{resource, _, queue, _}, _}) -> [];
        ({{resource, VHost, exchange, <<>>}, Key}) -> [{{resource, VHost, queue, Key}, Key}];
        ({{resource, VHost, exchange, _} = Name, Key} = Route) -> case rabbit_exchange:lookup(Name) of
            {ok, Exchange} when Key =:= undefined; element(3, Exchange) =:= direct ->
                Alternate = rabbit_policy:get_arg(<<"alternate-exchange">>, <<"alternate-exchange">>, Exchange),
                [{Destination, Key} || Destination <- maps:get(Route, Bound, [])]
                    ++ [{{resource, VHost, exchange, Alternate}, Key} || is_binary(Alternate)];
            {ok, _} -> [{Name, undefined}];
            {error, not_found} -> [] end end,
    Follow = fun
        Next([], Seen) -> Seen;
        Next([Route | Routes], Seen) when is_map_key(Route, Seen) -> Next(Routes, Seen);
        Next([Route | Routes], Seen) -> Next(NextRoutes(Route) ++ Routes, Seen#{Route => true}) end,
    Reached = lists:usort([Destination || {Destination, _} <- maps:keys(Follow(FirstRoutes, #{}))]),

    %% RabbitMQ 3 lacks the first table, which counts what channels have published.
    Rows = fun(Table) -> try ets:tab2list(Table) catch error:badarg -> [] end end,
    Summands = lists:foldl(AddTo, #{}, [{Name, Count} || {{Name, _}, Count, _} <- Rows(queue_exchange_metrics)]
        ++ [{Name, Messages} || {Name, _, _, Messages, _} <- Rows(queue_coarse_metrics), Messages > 0]
        ++ [{Name, DeadLetters} || Name <- Reached]),
    #{attached => Attached,
      traffic => [{Queue, lists:sum(Summand)} || Queue <- Queues,
          Summand <- [maps:get(amqqueue:get_name(Queue), Summands, [])], Summand =/= []]}
end.
