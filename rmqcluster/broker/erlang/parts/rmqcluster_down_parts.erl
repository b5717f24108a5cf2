%% Lists the parts of this broker that do not work. A part is a virtual host, a listener, a plugin's shovels or
%% federation links, a replica, or this broker's server of the stream coordinator, and has the fields of `DownPart`.
-module(rmqcluster_down_parts).
-export([report/1, listener_supervisors/0, federation_supervisors/0]).

children_ms() -> 500.
members_ms() -> 1000.
damage_mark() -> "rmqcluster-damage.json".

%% QuorumQueues has {RaName, [VHost, Name], Nodes} for each quorum queue. Returns a map of:
%% - `down`: the parts, or null if they cannot be read.
%% - `unlisted`: [VHost, Name] for each quorum queue that has a replica here, although its record does not say so.
%% - `tries`: the repairs that were tried.
%% A broker that is booting or drained stops parts on purpose, so it lists none.
report(QuorumQueues) ->
    Serves = rmqcluster_metadata:serves(),
    Loading = [RaName || {RaName, State, _} <- rmqcluster_ra:running(), lists:member(State, [init, recover])],
    %% stale/rmqcluster_stale.erl finds the replicas that have the log of a deleted queue.
    Diverged = [RaName || {RaName, UId} <- maps:to_list(application:get_env(rmqcluster, diverged, #{})),
        (catch rmqcluster_ra:uid(RaName)) =:= UId],
    #{down => try [Part || Serves, Part <- down(QuorumQueues, Loading, Diverged)] catch _:_ -> null end,
      unlisted => try [Queue || Serves, Queue <- unlisted(QuorumQueues, Diverged)] catch _:_ -> [] end,
      tries => rmqcluster_repair_notes:tries()}.

down(QuorumQueues, Loading, Diverged) ->
    vhosts() ++ listeners() ++ plugins() ++ replicas(QuorumQueues, Loading, Diverged)
        ++ altered_logs(QuorumQueues, Loading ++ Diverged) ++ streams() ++ coordinator().

%% Returns the vhosts that are down: `starting` if they have a supervisor, and otherwise `stopped`.
vhosts() ->
    Down = [{VHost, rabbit_vhost_sup_sup:get_vhost_sup(VHost)}
        || VHost <- rabbit_vhost:list_names(), not rabbit_vhost_sup_sup:is_vhost_alive(VHost)],
    Work = work([Sup || {_, {ok, Sup}} <- Down]),
    [#{kind => vhost, vhost => VHost, state => starting, work => Work} || {VHost, {ok, _}} <- Down]
        ++ [#{kind => vhost, vhost => VHost, state => stopped} || {VHost, {error, _}} <- Down].

%% To tell a slow recovery of a vhost from one that hangs, this adds up the work (Erlang's reductions) of its processes.
%% All recoveries are counted together: they share the pool of workers, and a restart would interrupt each of them.
work([]) -> 0;
work(Sups) ->
    reductions([Pid || Sup <- [whereis(worker_pool_sup) | Sups], is_pid(Sup),
        {links, Linked} <- [process_info(Sup, links)], Pid <- Linked], #{}).

%% The processes form a chain, in which each waits for the next through a link or a monitor. An idle server is no part
%% of it, and neither is a registered process, which works for others too.
reductions([], Counts) -> lists:sum(maps:values(Counts));
reductions([Pid | Rest], Counts) when is_pid(Pid), node(Pid) =:= node(), not is_map_key(Pid, Counts) ->
    AtRest = [{gen_server, loop}, {gen_server, loop_hibernate}, {gen_server2, process_next_msg}, {erlang, hibernate}],
    case process_info(Pid, [registered_name, current_function, reductions, links, monitors]) of
        [{_, []}, {_, {Module, Function, _}}, {_, Count}, {_, Links}, {_, Monitors}] ->
            case lists:member({Module, Function}, AtRest) of
                true -> reductions(Rest, Counts#{Pid => 0});
                false -> reductions(Links ++ [Other || {_, Other} <- Monitors] ++ Rest, Counts#{Pid => Count})
            end;
        _ -> reductions(Rest, Counts)
    end;
reductions([_ | Rest], Counts) -> reductions(Rest, Counts).

%% Returns {Application, Supervisor} for the running applications that have listeners.
listener_supervisors() ->
    [{App, Sup} || {App, Sup} <- [{rabbit, rabbit_sup}, {rabbitmq_mqtt, rabbit_mqtt_sup},
        {rabbitmq_stomp, rabbit_stomp_sup}, {rabbitmq_stream, rabbit_stream_sup}], is_pid(whereis(Sup))].

%% Returns the listeners that have died (`stopped`), and those that should be open but are not (`closed`).
listeners() ->
    Owners = listener_supervisors(),
    %% An Erlang supervisor still lists a child that it has given up on. The child's id ends with the port.
    DeadPorts = [list_to_integer(lists:last(string:split(atom_to_list(Id), ":", trailing))) || {_, Sup} <- Owners,
        Children <- [children(Sup)], is_list(Children), {Id, undefined, _, [tcp_listener_sup]} <- Children],
    Configured = [if is_tuple(Address) -> element(2, Address); true -> Address end
        || {App, _} <- Owners, Key <- [tcp_listeners, ssl_listeners], Address <- application:get_env(App, Key, [])],
    HttpPorts = [Port || {listener, _, Protocol, _, _, Port, _} <- rabbit_networking:node_listeners(node()),
        lists:prefix("http", atom_to_list(Protocol))],
    %% A suspended listener has no address.
    Open = [Port || {Ref, _} <- ranch_server:get_listener_sups(), {_, Port} <- [catch ranch_server:get_addr(Ref)]],
    Closed = lists:usort(Configured ++ HttpPorts) -- (Open ++ DeadPorts),
    [#{kind => listener, name => integer_to_binary(Port), state => State}
        || {State, Ports} <- [{stopped, lists:usort(DeadPorts)}, {closed, Closed}], Port <- Ports,
           is_integer(Port), Port > 0].

children(Sup) -> catch gen_server:call(Sup, which_children, children_ms()).

federation_supervisors() ->
    running([rabbit_federation_sup, rabbit_exchange_federation_sup, rabbit_queue_federation_sup]).

running(Names) -> [Name || Name <- Names, is_pid(whereis(Name))].

plugins() ->
    [#{kind => Kind, state => State}
        || {Kind, Sups} <- [{shovels, running([rabbit_shovel_sup])}, {federation, federation_supervisors()}],
           [State | _] <- [lists:flatmap(fun link_states/1, Sups)]].

%% These children run the shovels and the federation links. Before RabbitMQ 4.2.9 and 4.3.3, they end for good if Khepri
%% does not answer when a peer is lost.
link_states(Sup) ->
    case children(Sup) of
        {'EXIT', _} -> [silent];
        Children ->
            [stopped || {Id, undefined, _, _} <- Children,
                lists:member(Id, [rabbit_shovel_dyn_worker_sup_sup, x_links, q_links])]
    end.

%% Returns the replicas of quorum queues that have diverged, are stopped or are still loading.
replicas(QuorumQueues, Loading, Diverged) ->
    [replica(RaName, Names, lists:member(RaName, Diverged)) || {RaName, Names, Nodes} <- QuorumQueues,
        whereis(RaName) =:= undefined orelse lists:member(RaName, Loading) orelse lists:member(RaName, Diverged),
        lists:member(node(), Nodes)].

replica(RaName, [VHost, Name], HasDiverged) ->
    Part = #{kind => replica, vhost => VHost, name => Name,
        has_crashed => rmqcluster_repair_notes:has_crashed(RaName, catch rmqcluster_ra:uid(RaName))},
    case {HasDiverged, whereis(RaName)} of
        {true, _} -> Part#{state => damaged, evidence => <<"the log was that of a deleted queue">>};
        {false, undefined} -> Part#{state => stopped};
        {false, Pid} -> Part#{state => starting, process => list_to_binary(pid_to_list(Pid))}
    end.

%% Returns the running replicas of quorum queues that are marked as altered, except those that are Reported already.
altered_logs(QuorumQueues, Reported) ->
    Marked = rmqcluster_altered:replicas(),
    [altered(log, Names, "entry", Index) || map_size(Marked) > 0, {RaName, Names, Nodes} <- QuorumQueues,
        lists:member(node(), Nodes), is_pid(whereis(RaName)), not lists:member(RaName, Reported),
        {ok, Index} <- [maps:find(rmqcluster_ra:uid(RaName), Marked)]].

altered(Kind, [VHost, Name], Unit, Position) ->
    #{kind => Kind, state => altered, vhost => VHost, name => Name,
        evidence => iolist_to_binary([Unit, " ", integer_to_binary(Position), " is altered or unreadable"])}.

%% Returns one part for each stream whose replica has a gap or is altered.
streams() ->
    Marks = lists:concat(["*/{", damage_mark(), ",", rmqcluster_altered:stream_mark(), "}"]),
    [Part || {ok, Directory} <- [application:get_env(osiris, data_dir)],
        rmqcluster_altered:unwritten() =/= [] orelse filelib:wildcard(Marks, unicode:characters_to_list(Directory)) =/= [],
        Queue <- rmqcluster_queue_records:of_type(rabbit_stream_queue),
        [Part | _] <- [[Found || [Found] <- [catch altered_stream(Queue), catch stream_damage(Queue)]]]].

altered_stream(Queue) ->
    #{name := Id, nodes := Nodes} = amqqueue:get_type_state(Queue),
    [altered(stream, rmqcluster_queue_records:names(Queue), "offset", Offset) || lists:member(node(), Nodes),
        Offset <- rmqcluster_altered:stream_offset(osiris_log:directory(#{name => Id}))].

%% Returns [Part] if the stream's replica has a mark of damage that still applies; it fails if there is no mark.
%% broker/node/stream_files.py leaves these marks before the boot, and explains their fields.
stream_damage(Queue) ->
    #{name := Id, nodes := Nodes} = State = amqqueue:get_type_state(Queue),
    Directory = osiris_log:directory(#{name => Id}),
    {ok, Json} = prim_file:read_file(filename:join(Directory, damage_mark())),
    #{<<"evidence">> := Evidence, <<"index_before">> := IndexBefore, <<"index_after">> := IndexAfter,
      <<"index_after_begins">> := Begins, <<"retained_bytes">> := Retained} = rabbit_json:decode(Json),
    {ok, Index} = file:open(filename:join(Directory, IndexAfter), [read, raw, binary]),
    Beginning = file:read(Index, byte_size(base64:decode(Begins))),
    ok = file:close(Index),
    #{retention := Retention} = rabbit_stream_queue:update_stream_conf(Queue, State),
    [VHost, Name] = rmqcluster_queue_records:names(Queue),
    [#{kind => stream, state => damaged, vhost => VHost, name => Name, evidence => Evidence}
        || lists:member(node(), Nodes), filelib:is_regular(filename:join(Directory, IndexBefore)),
           Beginning =:= {ok, base64:decode(Begins)}, Retained =< proplists:get_value(max_bytes, Retention, Retained)].

%% The stream coordinator is down here if it does not run, although it has files here or another server counts on it.
%% Otherwise the cluster has never had a stream, or this member is new and RabbitMQ is about to add it.
coordinator() ->
    Name = rabbit_stream_coordinator,
    [#{kind => coordinator, state => stopped} || whereis(Name) =:= undefined,
        ra_directory:uid_of(coordination, Name) =/= undefined orelse is_counted_elsewhere(Name)].

is_counted_elsewhere(Name) ->
    Answers = erpc:multicall(nodes(), ra, members, [{local, Name}, members_ms()], members_ms()),
    lists:member({Name, node()}, [Server || {ok, {ok, Servers, _}} <- Answers, Server <- Servers]).

%% A diverged replica has a repair of its own.
unlisted(QuorumQueues, Diverged) ->
    Elsewhere = [{RaName, Names} || {RaName, Names, Nodes} <- QuorumQueues, not lists:member(node(), Nodes)],
    Here = maps:from_list([Entry || Elsewhere =/= [], Entry <- ra_directory:list_registered(quorum_queues)]),
    [Names || {RaName, Names} <- Elsewhere, is_map_key(RaName, Here), not lists:member(RaName, Diverged)].
