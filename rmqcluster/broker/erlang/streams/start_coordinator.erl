%% Starts this broker's server of the stream coordinator, or has a new one added if Ra no longer knows it.
%%
%% Ra writes a new server's name to its table only after half a second. A broker that is killed before that returns
%% without the server, and has dropped its log. The others still count it as a member, so RabbitMQ never adds it again.
%%
%% Merely starting an empty server would give a vote to one that has forgotten what it confirmed. So it is first removed
%% from the group, and RabbitMQ then adds it like a new member. If this function is interrupted, RabbitMQ does that too.
fun() ->
    Name = rabbit_stream_coordinator,
    Server = {Name, node()},
    %% Tells whether the server on another broker is `running`, `lost` like this one, or in an `unknown` state.
    StateOf = fun({_, Node}) ->
        case {rpc:call(Node, erlang, whereis, [Name], 2000),
              rpc:call(Node, ra_directory, uid_of, [coordination, Name], 2000)} of
            {Pid, _} when is_pid(Pid) -> running;
            {undefined, undefined} -> lost;
            _ -> unknown
        end
    end,
    %% Starts an empty server with the configuration of the one on Node.
    StartEmpty = fun(Node, Members) ->
        TheirId = erpc:call(Node, ra_directory, uid_of, [coordination, Name], 2000),
        Directory = erpc:call(Node, ra_env, server_data_dir, [coordination, TheirId], 2000),
        {ok, Config} = erpc:call(Node, ra_log, read_config, [Directory], 2000),
        UId = ra:new_uid(atom_to_binary(Name, utf8)),
        Own = #{id => Server, uid => UId, log_init_args => #{uid => UId}, initial_members => Members},
        ok = ra:start_server(coordination, maps:merge(Config, Own))
    end,
    Replace = fun() ->
        Answers = erpc:multicall(nodes(), ra, members, [{local, Name}, 2000], 2000),
        Members = lists:usort([Member || {ok, {ok, Servers, _}} <- Answers, Member <- Servers]),
        States = [{Other, StateOf(Other)} || Other <- Members -- [Server]],
        [{_, FirstNode} | _] = Running = [Other || {Other, running} <- States],
        case length(Running) > length(Members) div 2 of
            true ->
                rmqcluster_removal:leave(Server, Running),
                [ra:cast_aux_command(Other, maybe_resize_coordinator_cluster) || Other <- Running];
            false ->
                %% So many servers are lost that the rest cannot remove one. Empty ones may then make up a bare
                %% majority, but only if every surviving server runs. A leader needs all their votes, and so has the
                %% longest log that is left. Waiting would bring back no other: the lost ones have been dropped.
                true = lists:member(Server, Members),
                false = lists:keymember(unknown, 2, States),
                %% The lost servers may have admitted one of which the survivors know nothing, and whose log is longer.
                [_ | _] = Nodes = try rabbit_nodes:list_members() catch error:undef -> rabbit_nodes:all() end,
                [lost = StateOf({Name, Node}) || Node <- Nodes, not lists:member({Name, Node}, Members)],
                StartEmpty(FirstNode, Members)
        end
    end,
    %% RabbitMQ holds this lock while it starts a coordinator. It also makes brokers that have lost theirs take turns.
    global:trans({stream_coordinator_startup, self()}, fun() ->
        case ra:restart_server(coordination, Server) of
            {error, name_not_registered} -> Replace();
            Result -> Result
        end
    end, [node() | nodes()], 10)
end.
