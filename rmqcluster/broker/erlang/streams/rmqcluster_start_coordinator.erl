%% Starts this broker's server of the stream coordinator, or has a new one added if Ra no longer knows it.
%%
%% Ra writes a new server's name to its table only after half a second. A broker that is killed before that returns
%% without the server, and has dropped its log. The others still count it as a member, so RabbitMQ never adds it again.
%%
%% Merely starting an empty server would give a vote to one that has forgotten what it confirmed. So it is first removed
%% from the group, and RabbitMQ then adds it like a new member. If we are interrupted, RabbitMQ does that too.
-module(rmqcluster_start_coordinator).
-export([start/0]).

name() -> rabbit_stream_coordinator.
answer_ms() -> 2000.

%% RabbitMQ holds this lock while it starts a coordinator. It also makes brokers that have lost theirs take turns.
start() -> global:trans({stream_coordinator_startup, self()}, fun restart/0, [node() | nodes()], 10).

restart() ->
    case ra:restart_server(coordination, {name(), node()}) of
        {error, name_not_registered} -> replace({name(), node()});
        Result -> Result
    end.

replace(Server) ->
    Answers = erpc:multicall(nodes(), ra, members, [{local, name()}, answer_ms()], answer_ms()),
    Members = lists:usort([Member || {ok, {ok, Servers, _}} <- Answers, Member <- Servers]),
    States = [{Other, state_on(Node)} || {_, Node} = Other <- Members -- [Server]],
    [{_, FirstNode} | _] = Running = [Other || {Other, running} <- States],
    case length(Running) > length(Members) div 2 of
        true ->
            rmqcluster_removal:leave(Server, Running),
            [ra:cast_aux_command(Other, maybe_resize_coordinator_cluster) || Other <- Running];
        false ->
            %% So many servers are lost that the rest cannot remove one. Empty ones may then make up a bare majority,
            %% but only if every surviving server runs. A leader needs all their votes, and so has the longest log that
            %% is left. Waiting would bring back no other: the lost ones have been dropped.
            true = lists:member(Server, Members),
            false = lists:keymember(unknown, 2, States),
            %% The lost servers may have admitted one of which the survivors know nothing, and whose log is longer.
            [_ | _] = Nodes = rmqcluster_metadata:members(),
            [lost = state_on(Node) || Node <- Nodes, not lists:member({name(), Node}, Members)],
            start_empty(Server, FirstNode, Members)
    end.

%% Tells whether the server on another broker is `running`, `lost` like this one, or in an `unknown` state.
state_on(Node) ->
    case {rpc:call(Node, erlang, whereis, [name()], answer_ms()),
          rpc:call(Node, ra_directory, uid_of, [coordination, name()], answer_ms())} of
        {Pid, _} when is_pid(Pid) -> running;
        {undefined, undefined} -> lost;
        _ -> unknown
    end.

%% Starts an empty server with the configuration of the one on Node.
start_empty(Server, Node, Members) ->
    TheirId = erpc:call(Node, ra_directory, uid_of, [coordination, name()], answer_ms()),
    Directory = erpc:call(Node, ra_env, server_data_dir, [coordination, TheirId], answer_ms()),
    {ok, Config} = erpc:call(Node, ra_log, read_config, [Directory], answer_ms()),
    UId = ra:new_uid(atom_to_binary(name())),
    Own = #{id => Server, uid => UId, log_init_args => #{uid => UId}, initial_members => Members},
    ok = ra:start_server(coordination, maps:merge(Config, Own)).
