%% Keeps clients out of a vhost while its queues are converted, and suspends the queues that dead-letter into them.
%%
%% This fence consists of one process on each member, the gate. The gate closes the vhost's connections, except those of
%% the stream protocol. Clients may connect again, but their channels open only when the gate has ended. A connection
%% limit would not do: it answers with 530, which client libraries take as final. The fence is only in memory.
%%
%% `rmqcluster_logins` holds back the clients of protocols without channels, and `rmqcluster_shovels` stops local
%% shovels. For the terms wave, helper and feeder, see `rmqcluster_conversion`.
%%
%% In this module, `guard` is the gate's loop. To hold or park a queue is to suspend its process.
-module(rmqcluster_fence).
-behaviour(rabbit_channel_interceptor).
-export([raise_gate/1, lift/0, fenced/0, gates_of/1, gate/1, hold_feeders/2, hold/1]).
-export([description/0, applies_to/0, init/1, intercept/3]).
-import(rmqcluster_feeders, [feeders/2]).
-import(rmqcluster_queues, [entries/1, helper/1, repair/1, lookup/1, exists/1, setting/2]).
-import(rmqcluster_tools, [install/1, everywhere/2, exclusively/1, has_majority/0, await/3, aside/1, now_ms/0]).

%% Starts or renews this member's gate, and waits until the vhost's clients are disconnected.
%% A member has only one gate, so that of another vhost is ended first.
raise_gate(#{vhost := VHost} = Fence) ->
    [lift() || {_, #{vhost := Other}} <- gates(), Other =/= VHost],
    gates() =:= [] andalso proc_lib:spawn(rmqcluster_fence, gate, [Fence]),
    Marks = fun() -> [catch ets:member(rmqcluster_gate, Mark) || Mark <- [closed, stopping_shovels]] end,
    await(fun() -> Marks() =:= [true, false] end, "clients of ~ts stay connected", [node()]),
    rmqcluster_gate ! {renew, Fence}.

%% Ends this member's gate, and waits until it is gone.
lift() ->
    [exit(Gate, shutdown) || {Gate, _} <- gates()],
    await(fun() -> gates() =:= [] end, "the fence on ~ts does not end", [node()]).

%% Returns the vhost that this member's gate keeps clients out of, as a list of one or none.
fenced() -> [VHost || {_, #{vhost := VHost}} <- gates()].

%% Returns this member's gate if it is for this vhost, as a list of one or none.
gates_of(VHost) -> [Gate || {Gate, #{vhost := Fenced}} <- gates(), Fenced =:= VHost].

%% Returns {Pid, Fence} of this member's gate, as a list of one or none.
gates() -> try [{Gate, Fence} || {_, Gate, Fence} <- ets:lookup(rmqcluster_gate, fence)] catch error:badarg -> [] end.

%% Runs the gate process. It exits at once if this member already has a gate.
%% Its ETS table holds the fence, and the flags `closing`, `closed` and `stopping_shovels`.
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

%% How long a gate lasts without being renewed.
lease_ms() -> 30000.

%% Runs the gate's loop. Holders maps each suspended queue's process to the process that keeps it suspended.
%% After the time Until, the gate resumes those queues. It then ends, unless a queue is missing or has messages in its
%% helper. If a member goes down, the gate repairs any swap that this may have interrupted. A gate whose broker is
%% stopping ends at once.
guard(#{vhost := VHost, wave := Wave} = Fence, Holders, Until) ->
    Gate = self(),
    receive
        {renew, Changes} ->
            guard(maps:merge(Fence, Changes), Holders, now_ms() + lease_ms());
        {hold, Pids} ->
            [unlink(Holder) andalso exit(Holder, kill) || Holder <- maps:values(maps:without(Pids, Holders))],
            New = [{Pid, rmqcluster_feeders:park(Pid, fun() -> ok end)} || Pid <- Pids, not is_map_key(Pid, Holders)],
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
        {nodeup, Node} ->  % This arrives some seconds before that member opens its ports.
            spawn_link(fun() -> catch pass_on(Fence, Node) end),
            guard(Fence, Holders, Until);
        {nodedown, _} ->
            Repair = fun() -> exclusively(fun() -> [repair(Entry) || Entry <- Wave, exists(helper(Entry))] end) end,
            aside(fun() -> await(fun() -> has_majority() andalso is_list(catch Repair()) end, "", []) end),
            guard(Fence, Holders, Until)
    end.

%% Raises the same fence on a member that has just appeared.
pass_on(Fence, Node) ->
    install([Node]),
    proc_lib:spawn(Node, rmqcluster_fence, gate, [Fence]).

%% Installs the hooks that hold clients back, and closes the vhost's connections.
%% The first sweep closes all but those of the stream protocol. Later ones close those of protocols without channels,
%% whose login may have got past the hooks.
sweep(#{vhost := VHost}) ->
    case rabbit_registry:lookup_module(channel_interceptor, rmqcluster) of
        {ok, _} -> ok;
        _ ->  % Check first: a module that the registry rejects would crash it, and the broker with it.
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

%% Classifies a connection: `direct` (inside the broker), `amqp` (0-9-1), `stream`, or `other`.
kind(Infos) ->
    case {proplists:get_value(type, Infos), proplists:get_value(protocol, Infos)} of
        {direct, _} -> direct;
        {_, {0, _, _}} -> amqp;
        {_, <<"stream">>} -> stream;
        _ -> other
    end.

%% Closes a connection, and returns when its channels have ended. Unless it is a network connection of AMQP 0-9-1, the
%% wait for its end lasts 5 s at most.
disconnect(Pid, Infos) ->
    Why = "queues of this virtual host are being converted; connect again",
    Monitor = monitor(process, Pid),
    case {kind(Infos), proplists:get_value(protocol, Infos)} of
        {direct, _} -> close_direct(Pid, Why);
        {amqp, _} -> rabbit_networking:close_connection(Pid, Why);
        {_, Protocol} when Protocol =:= {1, 0}; Protocol =:= {'Web AMQP', {1, 0}} -> rabbit_reader:shutdown(Pid, Why);
        _ -> Pid ! {shutdown, Why}  % MQTT, and STOMP from RabbitMQ 4.4 on
    end,
    kind(Infos) =:= amqp orelse receive {'DOWN', Monitor, _, _, _} -> ok after 5000 -> ok end.

%% Closes a direct connection, such as that of a shovel or, before RabbitMQ 4.4, of a STOMP client.
%% A STOMP reader crashes if it learns of its channel's end before its connection's. So it is told first, and then
%% closes both itself.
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

%% Restarts the `x-expires` clock of the vhost's queues on this member, by announcing a change of policy.
%% The time in which nobody can use a queue must not count towards its expiry.
postpone_expiry(VHost) ->
    [rabbit_queue_type:policy_changed(Q)
        || Q <- rmqcluster_queue_records:up(VHost), amqqueue:qnode(Q) =:= node(), setting(<<"expires">>, Q) =/= []].

%% The callbacks of the channel interceptor, which makes `channel.open` wait for the gate.
%% The interceptor stays registered until the broker restarts, and does nothing while there is no gate.

description() -> [{description, <<"Keeps channels from opening while rmqcluster converts queues">>}].
applies_to() -> ['channel.open'].
init(Channel) -> {rabbit_channel:get_vhost(Channel), lists:filter(fun is_pid/1, tuple_to_list(element(2, Channel)))}.

intercept(Method, Content, {VHost, Pids}) ->
    [wait_at(Gate, Infos) || Gate <- gates_of(VHost),
        Infos <- [lists:append([Row || Pid <- Pids, {_, Row} <- ets:lookup(connection_created, Pid)])]],
    {Method, Content}.

%% Blocks the channel's process until the gate ends, or until the channel is told to terminate.
%% A direct connection waits only 3 s, and then gets an error. Shovels and federation links try again by themselves, and
%% deleting a queue would wait for its link.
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

%% Suspends the queues that dead-letter into the wave's queues or their helpers, on all members. The wave's own queues
%% and helpers are never suspended.
%% Messages that are sent to a suspended queue wait in memory, and are lost if its member dies. So a feeder that
%% receives dead letters itself is suspended only for the swap, unless it has a TTL and so keeps sending.
hold_feeders([#{<<"vhost">> := VHost} | _] = Wave, Phase) ->
    Targets = [Name(Entry) || Entry <- Wave, Name <- [fun rmqcluster_queues:queue/1, fun rmqcluster_queues:helper/1]],
    Routes = rmqcluster_feeders:routes(VHost, rmqcluster_queue_records:up(VHost)),
    everywhere(hold, [[amqqueue:get_pid(Q) || Name <- feeders(Targets, Routes) -- Targets, Q <- lookup(Name),
        Phase =:= swapping orelse setting(<<"message-ttl">>, Q) =/= [] orelse feeders([Name], Routes) =:= []]]).

%% Suspends this member's processes of these queues, and resumes all others.
hold(Queues) ->
    rabbit:is_running() orelse throw({failed, "~ts is starting or stopping", [node()]}),
    Local = [Pid || Pid <- [case Queue of {Name, _} -> whereis(Name); _ -> Queue end || Queue <- Queues],
        is_pid(Pid), node(Pid) =:= node()],
    rmqcluster_gate ! {hold, Local},
    %% The gate may have been raised by another release, whose module has another name.
    IsParked = fun(Pid) -> case process_info(Pid, current_function) of
        {_, Function} -> is_tuple(Function) andalso element(2, Function) =:= parked;
        undefined -> true end end,
    await(fun() -> lists:all(IsParked, Local) end, "a queue on ~ts that dead-letters does not answer", [node()]),
    %% Wait until what they have already sent to other members has passed through RabbitMQ's delegate processes.
    [catch gen_server2:call({Delegate, Node}, {invoke, {erlang, is_pid, []}, #{Node => []}}, 5000)
        || Local =/= [], Delegate <- registered(), lists:prefix("delegate_", atom_to_list(Delegate)),
        Delegate =/= delegate_sup, not lists:prefix("delegate_management", atom_to_list(Delegate)), Node <- nodes()].
