%% The fence: a gate on each member. Clients may connect, but their channels open only when it is gone. A limit of
%% connections would answer them with 530, which libraries take for final. Nothing of it is stored.
%% `rmqcluster_logins` makes the clients of protocols without channels wait.
-module(rmqcluster_fence).
-behaviour(rabbit_channel_interceptor).
-export([raise_gate/1, lift/0, fenced/0, gates_of/1, gate/1, feeders/1, hold_feeders/2, hold/1, parked/2]).
-export([description/0, applies_to/0, init/1, intercept/3]).
-import(rmqcluster_queues, [entries/1, helper/1, repair/1, lookup/1, exists/1, setting/2]).
-import(rmqcluster_tools, [install/1, everywhere/2, exclusively/1, has_majority/0, await/3, aside/1, now_ms/0]).

raise_gate(#{vhost := VHost} = Fence) ->
    [lift() || {_, #{vhost := Other}} <- gates(), Other =/= VHost],
    gates() =:= [] andalso proc_lib:spawn(rmqcluster_fence, gate, [Fence]),
    Marks = fun() -> [catch ets:member(rmqcluster_gate, Mark) || Mark <- [closed, stopping_shovels]] end,
    await(fun() -> Marks() =:= [true, false] end, "clients of ~ts stay connected", [node()]),
    rmqcluster_gate ! {renew, Fence}.

lift() ->
    [exit(Gate, shutdown) || {Gate, _} <- gates()],
    await(fun() -> gates() =:= [] end, "the fence on ~ts does not end", [node()]).

fenced() -> [VHost || {_, #{vhost := VHost}} <- gates()].
gates_of(VHost) -> [Gate || {Gate, #{vhost := Fenced}} <- gates(), Fenced =:= VHost].
gates() -> try [{Gate, Fence} || {_, Gate, Fence} <- ets:lookup(rmqcluster_gate, fence)] catch error:badarg -> [] end.

gate(#{vhost := VHost} = Fence) ->
    group_leader(whereis(init), self()),
    (catch register(rmqcluster_gate, self())) =:= true orelse exit(normal),
    ets:insert(ets:new(rmqcluster_gate, [named_table, public]), {fence, self(), Fence}),
    spawn(rmqcluster_logins, unhook_after, [self()]),
    ok = net_kernel:monitor_nodes(true),
    timer:send_interval(100, sweep),
    timer:send_interval(1000, check),
    self() ! sweep,
    ets:insert(rmqcluster_gate, {stopping_shovels}),
    spawn_link(rmqcluster_shovels, keep_stopped, [VHost]),
    guard(Fence, #{}, now_ms() + lease_ms()).

lease_ms() -> 30000.

guard(#{vhost := VHost, wave := Wave} = Fence, Holders, Until) ->
    Gate = self(),
    receive
        {renew, Changes} ->
            guard(maps:merge(Fence, Changes), Holders, now_ms() + lease_ms());
        {hold, Pids} ->
            [unlink(Holder) andalso exit(Holder, kill) || Holder <- maps:values(maps:without(Pids, Holders))],
            New = [{Pid, spawn_link(fun() -> park(Pid) end)} || Pid <- Pids, not is_map_key(Pid, Holders)],
            guard(Fence, maps:merge(maps:with(Pids, Holders), maps:from_list(New)), Until);
        sweep ->
            rabbit_boot_state:get() =:= stopping andalso exit(shutdown),
            rabbit_boot_state:has_reached_and_is_active(core_started) andalso (catch sweep(Fence)),
            guard(Fence, Holders, Until);
        check ->
            aside(fun() -> postpone_expiry(VHost) end),
            now_ms() > Until andalso begin
                Gate ! {hold, []},
                aside(fun() -> lists:any(fun rmqcluster_queues:is_away/1, entries(VHost)) orelse (Gate ! abandoned) end)
            end,
            guard(Fence, Holders, Until);
        abandoned ->
            now_ms() > Until andalso exit(shutdown),
            guard(Fence, Holders, Until);
        {nodeup, Node} ->  % some seconds before it opens its ports
            spawn_link(fun() -> catch pass_on(Fence, Node) end),
            guard(Fence, Holders, Until);
        {nodedown, _} ->
            Repair = fun() -> exclusively(fun() -> [repair(Entry) || Entry <- Wave, exists(helper(Entry))] end) end,
            aside(fun() -> await(fun() -> has_majority() andalso is_list(catch Repair()) end, "", []) end),
            guard(Fence, Holders, Until)
    end.

pass_on(Fence, Node) ->
    install(Node),
    proc_lib:spawn(Node, rmqcluster_fence, gate, [Fence]).

%% Closes all connections once, and again and again those without channels, whose login may have passed the hooks.
sweep(#{vhost := VHost}) ->
    case rabbit_registry:lookup_module(channel_interceptor, rmqcluster) of
        {ok, _} -> ok;
        _ ->  % a module that the registry rejects would crash it, and the broker with it
            true = lists:member({added_to_rabbit_registry, 2}, rabbit_channel_interceptor:module_info(exports)),
            ok = rabbit_registry:register(channel_interceptor, <<"rmqcluster">>, rmqcluster_fence)
    end,
    rmqcluster_logins:hook(),
    IsFirst = not ets:member(rmqcluster_gate, closing),
    Clients = [{Pid, Infos} || {Pid, Infos} <- ets:tab2list(connection_created),
        proplists:get_value(vhost, Infos) =:= VHost, IsFirst orelse kind(Infos) =:= other,
        kind(Infos) =/= stream],
    ets:insert(rmqcluster_gate, {closing}),
    Closers = [aside(fun() -> disconnect(Pid, Infos) end) || {Pid, Infos} <- Clients],
    IsFirst andalso aside(fun() ->
        catch await(fun() -> not lists:any(fun is_process_alive/1, Closers) end, "", []),
        ets:insert(rmqcluster_gate, {closed})
    end).

kind(Infos) ->
    case {proplists:get_value(type, Infos), proplists:get_value(protocol, Infos)} of
        {direct, _} -> direct;
        {_, {0, _, _}} -> amqp;
        {_, <<"stream">>} -> stream;
        _ -> other
    end.

%% Returns when its channels have ended.
disconnect(Pid, Infos) ->
    Why = "queues of this virtual host are being converted; connect again",
    Monitor = monitor(process, Pid),
    case {kind(Infos), proplists:get_value(protocol, Infos)} of
        {direct, _} -> close_direct(Pid, Why);
        {amqp, _} -> rabbit_networking:close_connection(Pid, Why);
        {_, Protocol} when Protocol =:= {1, 0}; Protocol =:= {'Web AMQP', {1, 0}} -> rabbit_reader:shutdown(Pid, Why);
        _ -> Pid ! {shutdown, Why}  % MQTT
    end,
    kind(Infos) =:= amqp orelse receive {'DOWN', Monitor, _, _, _} -> ok after 5000 -> ok end.

%% A STOMP reader crashes if it hears of its channel's end before its connection's. Told first, it closes both itself.
close_direct(Connection, Why) ->
    case [Reader || {links, Links} <- [process_info(Connection, links)], Reader <- Links, is_pid(Reader),
        node(Reader) =:= node(), element(1, proc_lib:translate_initial_call(Reader)) =:= rabbit_stomp_reader] of
        [Reader] ->
            Monitor = monitor(process, Connection),
            Reader ! {'EXIT', Connection, {shutdown, {server_initiated_close, 320, Why}}},
            receive {'DOWN', Monitor, _, _, _} -> ok
            after 2000 -> amqp_direct_connection:server_close(Connection, 320, Why) end;
        [] ->
            amqp_direct_connection:server_close(Connection, 320, Why)
    end.

%% A queue with `x-expires` must not count the time in which nobody can use it. A change of policy restarts that clock.
postpone_expiry(VHost) ->
    [rabbit_queue_type:policy_changed(Q)
        || Q <- rabbit_amqqueue:list(VHost), amqqueue:qnode(Q) =:= node(), setting(<<"expires">>, Q) =/= []].

%% The gate is a channel interceptor. It stays registered until the broker restarts, and does nothing without a fence.

description() -> [{description, <<"Keeps channels from opening while rmqcluster converts queues">>}].
applies_to() -> ['channel.open'].
init(Channel) -> {rabbit_channel:get_vhost(Channel), lists:filter(fun is_pid/1, tuple_to_list(element(2, Channel)))}.

intercept(Method, Content, {VHost, Pids}) ->
    [wait_at(Gate, Infos) || Gate <- gates_of(VHost),
        Infos <- [lists:append([Row || Pid <- Pids, {_, Row} <- ets:lookup(connection_created, Pid)])]],
    {Method, Content}.

%% Shovels and federation links try again by themselves, and deleting a queue waits for its link.
wait_at(Gate, Infos) ->
    Monitor = monitor(process, Gate),
    receive
        {'DOWN', Monitor, _, _, _} -> ok;
        {'$gen_cast', terminate} = Stop -> demonitor(Monitor, [flush]), self() ! Stop
    after case kind(Infos) of direct -> 3000; _ -> infinity end ->
        demonitor(Monitor, [flush]),
        rabbit_misc:protocol_error(connection_forced, "queues of this virtual host are being converted", [])
    end.

%% Dead letters

%% The queues whose dead letters may reach one of these.
feeders([{resource, VHost, _, _} | _] = Targets) -> feeders(Targets, routes(VHost)).

routes(VHost) ->
    {rabbit_exchange:list(VHost), [{amqqueue:get_name(Q), Exchange, setting(<<"dead-letter-routing-key">>, Q)}
        || Q <- rabbit_amqqueue:list(VHost), Exchange <- setting(<<"dead-letter-exchange">>, Q)]}.

feeders([{resource, VHost, _, _} | _] = Targets, {AllExchanges, Senders}) ->
    Exchanges = upstream(Targets, [], AllExchanges),
    Feeds = fun
        (<<>>, [Key]) -> lists:member(rabbit_misc:r(VHost, queue, Key), Targets);
        (<<>>, []) -> true;
        (Exchange, _) -> lists:member(rabbit_misc:r(VHost, exchange, Exchange), Exchanges)
    end,
    [Name || {Name, Exchange, Key} <- Senders, Feeds(Exchange, Key)].

upstream([], Seen, _) -> Seen;
upstream([{resource, _, Kind, Name} = Next | Rest], Seen, Exchanges) ->
    Alternate = fun(X) -> rabbit_policy:get_arg(<<"alternate-exchange">>, <<"alternate-exchange">>, X) end,
    Sources = [element(2, Binding) || Binding <- rabbit_binding:list_for_destination(Next)]
        ++ [element(2, X) || Kind =:= exchange, X <- Exchanges, Alternate(X) =:= Name],
    New = lists:usort(Sources) -- Seen,
    upstream(New ++ Rest, New ++ Seen, Exchanges).

%% What is sent to a queue that is held waits in memory, and dies with its member. So one that gets dead letters itself
%% is held only for the swap, unless a TTL keeps it sending.
hold_feeders([#{<<"vhost">> := VHost} | _] = Wave, Phase) ->
    Own = [Name(Entry) || Entry <- Wave, Name <- [fun rmqcluster_queues:queue/1, fun rmqcluster_queues:helper/1]],
    Routes = routes(VHost),
    everywhere(hold, [[amqqueue:get_pid(Q) || Name <- feeders(Own, Routes) -- Own, Q <- lookup(Name),
        Phase =:= swapping orelse setting(<<"message-ttl">>, Q) =/= [] orelse feeders([Name], Routes) =:= []]]).

%% Stops this member's processes of those queues, and lets all others go on.
hold(Queues) ->
    rabbit:is_running() orelse throw({failed, "~ts is starting or stopping", [node()]}),
    Local = [Pid || Pid <- [case Queue of {Name, _} -> whereis(Name); _ -> Queue end || Queue <- Queues],
        is_pid(Pid), node(Pid) =:= node()],
    rmqcluster_gate ! {hold, Local},
    Still = [undefined, {current_function, {rmqcluster_fence, parked, 2}}],
    IsStill = fun(Pid) -> lists:member(process_info(Pid, current_function), Still) end,
    await(fun() -> lists:all(IsStill, Local) end, "a queue on ~ts that dead-letters does not answer", [node()]),
    %% What they have sent to other members passes through these processes.
    [catch gen_server2:call({Delegate, Node}, {invoke, {erlang, is_pid, []}, #{Node => []}}, 5000)
        || Local =/= [], Delegate <- registered(), lists:prefix("delegate_", atom_to_list(Delegate)),
        Delegate =/= delegate_sup, not lists:prefix("delegate_management", atom_to_list(Delegate)), Node <- nodes()].

park(Pid) ->
    Holder = self(),
    catch sys:replace_state(Pid, fun(State) -> parked(Holder, State) end, infinity).

%% Runs in the queue's process, between two of its messages. Unlike `sys:suspend`, it ends with the holder.
parked(Holder, State) ->
    Monitor = monitor(process, Holder),
    receive {'DOWN', Monitor, _, _, _} -> State end.
