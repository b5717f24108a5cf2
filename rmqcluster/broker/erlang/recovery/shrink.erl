%% For `recover`: makes this member's replica the only one of each quorum queue and of the stream coordinator, and
%% removes the streams' replicas on the lost members. Whatever has no replica here is left as it is. Returns the names
%% of the quorum queues, and the coordinator, for which that failed.
%% It fails at once if a lost member is connected now, whatever was known before.
fun(LostNames) ->
    Lost = [binary_to_atom(NodeName, utf8) || NodeName <- LostNames],
    [] = [Node || Node <- nodes(), lists:member(Node, Lost)],
    _ = [code:ensure_loaded(Module) || Module <- [rabbit_quorum_queue, ra_server_proc, rabbit_amqqueue]],

    %% Applies a function to the map of members in a Ra server's memory.
    ChangeMembers = fun(Server, Transform) -> sys:replace_state(Server, fun({Name, Data}) ->
        {Name, list_to_tuple([case Part of
            #{cluster := Cluster, cfg := _} -> Part#{cluster := Transform(Cluster)};
            _ -> Part end || Part <- tuple_to_list(Data)])} end) end,

    %% Repeats Try until it returns `ok`, at most TriesLeft times.
    Retry = fun Again(_, 0) -> {error, timeout};
        Again(Try, TriesLeft) -> case catch Try() of
            ok -> ok;
            _ -> timer:sleep(100), Again(Try, TriesLeft - 1) end end,

    %% Shrinks a Raft group on a Ra that has no function for it. The server is told that it is alone, and elects itself.
    %% That change is only in memory. So one other member is put back and removed in the normal way, which writes the
    %% new membership to the log.
    ShrinkByHand = fun(Server, [Other | _]) ->
        _ = ChangeMembers(Server, fun(Cluster) -> maps:with([Server], Cluster) end),
        _ = (catch ra:trigger_election(Server)),
        Leads = Retry(fun() -> {error, not_member} = ra:remove_member(Server, Other), ok end, 50),
        case Leads of
            ok ->
                _ = ChangeMembers(Server, fun(Cluster) -> Cluster#{Other => maps:get(Server, Cluster)} end),
                Retry(fun() ->
                    {ok, _, _} = ra:remove_member(Server, Other),
                    {ok, [Server], Server} = ra:members(Server, 1000),
                    ok end, 50);
            _ -> Leads end end,

    %% Makes a Ra server the only member of its group.
    MakeAlone = fun(Server) ->
        case ra_server_proc:local_state_query(Server, members, 5000) of
            {ok, [Server], _} -> ok;
            {ok, Members, _} ->
                case erlang:function_exported(ra_server_proc, force_shrink_members_to_current_member, 1) of
                true -> ra_server_proc:force_shrink_members_to_current_member(Server);
                false -> ShrinkByHand(Server, lists:delete(Server, Members)) end;
            Error -> Error end end,

    %% Returns the nodes of a queue's replicas, which RabbitMQ keeps as a list or as a map.
    NodesOf = fun(Queue) -> case maps:get(nodes, amqqueue:get_type_state(Queue), []) of
        Map when is_map(Map) -> maps:keys(Map); List -> List end end,

    %% Changes a queue's record. Old versions of RabbitMQ need a transaction around that.
    Update = fun(Queue, Change) ->
        Write = fun() -> rabbit_amqqueue:update(amqqueue:get_name(Queue), Change) end,
        case erlang:function_exported(rabbit_misc, execute_mnesia_transaction, 1) of
            true -> rabbit_misc:execute_mnesia_transaction(Write);
            false -> Write() end end,

    %% Shrinks a quorum queue. If RabbitMQ has no function for that, it also corrects the queue's record.
    Shrink = fun(Queue) ->
        {resource, VHost, queue, Name} = amqqueue:get_name(Queue),
        case erlang:function_exported(rabbit_quorum_queue, force_shrink_member_to_current_member, 2) of
            true -> rabbit_quorum_queue:force_shrink_member_to_current_member(VHost, Name);
            false ->
                {RaName, _} = amqqueue:get_pid(Queue),
                ok = MakeAlone({RaName, node()}),
                _ = Update(Queue, fun(Record) -> amqqueue:set_pid(
                    amqqueue:set_type_state(Record, maps:put(nodes, [node()], amqqueue:get_type_state(Record))),
                        {RaName, node()}) end),
                ok end end,

    %% A new replica joins its Raft group before the queue's record names it, and this member's copy of the record may
    %% lag. So a replica that has files here is started and added to the record, or its queue would count as lost.
    Claim = fun(Queue) ->
        {RaName, _} = amqqueue:get_pid(Queue),
        case ra_directory:uid_of(quorum_queues, RaName) of
            undefined -> ok;
            Uid ->
                _ = ra:restart_server(quorum_queues, {RaName, node()}),
                #{nodes := Nodes} = State = amqqueue:get_type_state(Queue),
                WithThis = case is_map(Nodes) of true -> Nodes#{node() => Uid}; false -> [node() | Nodes] end,
                Update(Queue, fun(Record) -> amqqueue:set_type_state(Record, State#{nodes := WithThis}) end) end end,

    _ = [Claim(Queue) || Queue <- rabbit_amqqueue:list(), amqqueue:get_type(Queue) =:= rabbit_quorum_queue,
        not lists:member(node(), NodesOf(Queue))],

    Coordinator = {rabbit_stream_coordinator, node()},
    IsCoordinatorDone = whereis(rabbit_stream_coordinator) =:= undefined orelse (catch MakeAlone(Coordinator)) =:= ok,
    AllQueues = rabbit_amqqueue:list(),

    %% The coordinator elects a stream's leader only when a replica reports that it has stopped. Removing a replica
    %% stops the followers again, but not a leader that has stopped already, which would then wait for ever. So the
    %% local leader is taken out of the coordinator's state, and put back as a follower. Its files are not touched.
    Demote = fun(Id) ->
        Tell = fun(Command) ->
            {ok, _, _} = ra:process_command(Coordinator, {Command, Id, #{node => node()}}, 30000) end,
        %% This has an effect only if an earlier attempt was interrupted between the two commands below.
        Tell(add_replica),
        {ok, #{members := Members}} = rabbit_stream_coordinator:stream_overview(Id),
        {#{role := {Role, _}}, Others} = maps:take(node(), Members),
        %% The coordinator drops a stream that has no replica left, even for a moment.
        HasOthers = lists:any(fun(#{target := Target}) -> Target =/= deleted end, maps:values(Others)),
        [Tell(Command) || Role =:= writer, HasOthers, Command <- [member_deleted, add_replica]] end,

    Streams = [{maps:get(name, amqqueue:get_type_state(Queue)), NodesOf(Queue)} || Queue <- AllQueues,
        amqqueue:get_type(Queue) =:= rabbit_stream_queue, lists:member(node(), NodesOf(Queue))],
    _ = [catch Demote(Id) || IsCoordinatorDone, erlang:function_exported(rabbit_stream_coordinator, stream_overview, 1),
        {Id, [_, _ | _]} <- Streams],
    _ = [catch rabbit_stream_coordinator:delete_replica(Id, Node)
        || {Id, Nodes} <- Streams, Node <- Nodes, lists:member(Node, Lost)],

    Local = [Queue || Queue <- AllQueues, amqqueue:get_type(Queue) =:= rabbit_quorum_queue,
        lists:member(node(), NodesOf(Queue)), NodesOf(Queue) =/= [node()]],
    Requests = [{Queue, rpc:async_call(node(), erlang, apply, [Shrink, [Queue]])} || Queue <- Local],
    Failed = [element(4, amqqueue:get_name(Queue)) || {Queue, Request} <- Requests, rpc:yield(Request) =/= ok],
    [<<"the stream coordinator">> || not IsCoordinatorDone] ++ Failed
end.
