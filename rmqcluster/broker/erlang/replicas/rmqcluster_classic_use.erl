%% Tells what this broker can see of the use of classic queues, on whichever member they live. A bad link may keep a
%% queue from learning of its clients, so the evidence is taken where they are connected.
-module(rmqcluster_classic_use).
-export([attached/1, traffic/2]).

processes_per_worker() -> 200.

%% Returns those of Queues that a client of this broker has published to, consumes from, or has polled.
attached([]) -> [];
attached(Queues) ->
    ByPid = maps:from_list([{amqqueue:get_pid(Queue), Queue} || Queue <- Queues]),
    Workers = ask_for_monitors([Process || Process <- processes(), not is_map_key(Process, ByPid)]),
    Attached = [Pid || {Process, Monitors} <- lists:flatmap(fun await_monitors/1, Workers),
        Pids <- [[Monitored || {process, Monitored} <- Monitors, is_map_key(Monitored, ByPid)]],
        Pids =/= [], is_client(Process), Pid <- Pids],
    [map_get(Pid, ByPid) || Pid <- lists:usort(Attached)].

%% Each process answers only when it is scheduled, so on a busy broker many are asked at once.
ask_for_monitors([]) -> [];
ask_for_monitors(Processes) ->
    {Batch, Rest} = try lists:split(processes_per_worker(), Processes) catch error:badarg -> {Processes, []} end,
    {_, Worker} = spawn_monitor(fun() -> exit({monitors, monitors_of(Batch)}) end),
    [Worker | ask_for_monitors(Rest)].

monitors_of(Processes) ->
    [{Process, Monitors} || Process <- Processes, {monitors, [_ | _] = Monitors} <- [process_info(Process, monitors)]].

await_monitors(Worker) ->
    receive {'DOWN', Worker, _, _, Result} -> {monitors, Rows} = Result, Rows end.

%% In every protocol, a client's process monitors the classic queues that it uses, and so do shovels and the workers
%% for at-least-once dead letters. The only others that keep such a monitor are registered, or are message stores.
is_client(Process) ->
    process_info(Process, registered_name) =:= [] andalso case proc_lib:initial_call(Process) of
        {Module, _, _} -> Module =/= rabbit_msg_store;
        false -> false
    end.

%% Returns {Queue, Count} for some of Queues, where a rise of Count means that messages may have been sent to the queue.
%% It shows the senders that do not stay attached: short connections, dead letters, and the broker's own messages.
%% AllQueues also has the queues of other types, whose dead letters may go to one of Queues.
traffic([], _) -> [];
traffic(Queues, AllQueues) ->
    %% Nothing counts dead letters by queue. So this broker's total counts for each queue that any of them can reach.
    DeadLetters = dead_letters(),
    %% RabbitMQ 3 lacks the first table, which counts what channels have published.
    Summands = grouped([{Name, Count} || {{Name, _}, Count, _} <- rows(queue_exchange_metrics)]
        ++ [{Name, Messages} || {Name, _, _, Messages, _} <- rows(queue_coarse_metrics), Messages > 0]
        ++ [{Name, DeadLetters} || DeadLetters > 0, Name <- reached_by_dead_letters(AllQueues)]),
    [{Queue, lists:sum(Counts)} || Queue <- Queues, {ok, Counts} <- [maps:find(amqqueue:get_name(Queue), Summands)]].

rows(Table) -> try ets:tab2list(Table) catch error:badarg -> [] end.

grouped(Pairs) ->
    lists:foldl(fun({Key, Value}, Lists) -> Lists#{Key => [Value | maps:get(Key, Lists, [])]} end, #{}, Pairs).

dead_letters() ->
    Counters = try seshat:counters(rabbit_global_counters)
        catch error:undef -> seshat:overview(rabbit_global_counters)
    end,
    lists:sum([Count || {Labels, Counts} <- maps:to_list(Counters),
        Pairs <- [if is_map(Labels) -> maps:to_list(Labels); true -> Labels end],
        lists:member({dead_letter_strategy, at_most_once}, Pairs), Count <- maps:values(Counts)]).

%% A route is {Destination, RoutingKey}. The key is undefined where each message keeps its own.
reached_by_dead_letters(Queues) ->
    Routes = [{rabbit_misc:r(amqqueue:get_vhost(Queue), exchange, Exchange),
            setting(Queue, <<"dead-letter-routing-key">>)}
        || Queue <- Queues, runs_here(Queue), Exchange <- [setting(Queue, <<"dead-letter-exchange">>)],
           is_binary(Exchange)],
    Bound = grouped([{{Source, Key}, Destination} || Routes =/= [],
        {binding, Source, BindingKey, Destination, _} <- rabbit_binding:list_explicit(),
        Key <- [BindingKey, undefined]]),
    lists:usort([Destination || {Destination, _} <- maps:keys(follow(Routes, Bound, #{}))]).

setting(Queue, Name) ->
    case rabbit_misc:table_lookup(amqqueue:get_arguments(Queue), <<"x-", Name/binary>>) of
        {_, Value} -> Value;
        undefined -> rabbit_policy:get(Name, Queue)
    end.

runs_here(Queue) ->
    case amqqueue:get_pid(Queue) of
        {RaName, _} -> whereis(RaName) =/= undefined;
        Pid -> is_pid(Pid) andalso node(Pid) =:= node()
    end.

follow([], _, Seen) -> Seen;
follow([Route | Routes], Bound, Seen) when is_map_key(Route, Seen) -> follow(Routes, Bound, Seen);
follow([Route | Routes], Bound, Seen) -> follow(next_routes(Route, Bound) ++ Routes, Bound, Seen#{Route => true}).

next_routes({{resource, _, queue, _}, _}, _) -> [];
next_routes({{resource, VHost, exchange, <<>>}, Key}, _) -> [{{resource, VHost, queue, Key}, Key}];
next_routes({{resource, VHost, exchange, _} = Name, Key} = Route, Bound) ->
    case rabbit_exchange:lookup(Name) of
        {ok, Exchange} when Key =:= undefined; element(3, Exchange) =:= direct ->
            Alternate = rabbit_policy:get_arg(<<"alternate-exchange">>, <<"alternate-exchange">>, Exchange),
            [{Destination, Key} || Destination <- maps:get(Route, Bound, [])]
                ++ [{{resource, VHost, exchange, Alternate}, Key} || is_binary(Alternate)];
        {ok, _} -> [{Name, undefined}];
        {error, not_found} -> []
    end.
