%% Replaces this broker's replica of a quorum queue with a new one. Returns #{kept => Directory | null}, where the old
%% files were moved, or #{error => Text}. The queue needs at least two other replicas.
%%
%% The files move only after the other replicas have committed the removal. The new replica has another id, and no vote
%% until it has caught up. If this stops halfway, the next try or the lease holder's adding of missing replicas
%% completes it.
fun(VHost, Name) ->
    %% RabbitMQ 3.13 has no `ra:key_metrics` with a timeout.
    Metrics = fun({_, Host} = Server) -> erpc:call(Host, ra, key_metrics, [Server], 1000) end,
    %% Waits until the leader has committed this entry. Fails if the term changes or it takes too long.
    AwaitCommit = fun Again(Leader, {Index, Term} = Entry, Tries) ->
        case Metrics(Leader) of
            #{term := Term, commit_index := Committed} when Committed >= Index -> ok;
            #{term := Term} when Tries > 0 -> timer:sleep(250), Again(Leader, Entry, Tries - 1);
            _ -> error(removal_not_committed)
        end
    end,
    %% Moves a replica's directory into Parent, and returns its new path, or null if it has none.
    MoveAside = fun
        (undefined, _) -> null;
        (Id, Parent) ->
            Destination = filename:join(Parent, Id),
            case file:rename(ra_env:server_data_dir(quorum_queues, Id), Destination) of
                ok -> Destination;
                {error, enoent} -> null
            end
    end,
    try
        ready = rabbit_boot_state:get(),
        false = rabbit_maintenance:is_being_drained_local_read(node()),
        erlang:function_exported(rabbit_quorum_queue, add_member, 5) orelse error(needs_non_voters),
        rabbit_feature_flags:get_state(quorum_queue_non_voters) =/= disabled orelse error(needs_non_voters),
        {ok, Queue} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
        {RaName, _} = amqqueue:get_pid(Queue),
        Nodes = case amqqueue:get_type_state(Queue) of
            #{nodes := #{} = ByNode} -> maps:keys(ByNode);
            #{nodes := Listed} -> Listed
        end,
        [_, _ | _] = Others = [{RaName, Node} || Node <- Nodes -- [node()]],
        KeptDirectory = filename:join(rabbit:data_dir(), "kept-replicas"),
        ok = filelib:ensure_path(KeptDirectory),
        _ = ra:stop_server(quorum_queues, {RaName, node()}),
        undefined = whereis(RaName),
        case ra:remove_member(Others, {RaName, node()}, 10000) of
            {ok, Removal, Remover} -> AwaitCommit(Remover, Removal, 20);
            %% An earlier try has removed it. Make sure that this is committed, by waiting for the whole log.
            {error, not_member} ->
                {ok, _, CurrentLeader} = ra:members(Others, 5000),
                #{last_index := LastIndex, term := CurrentTerm} = Metrics(CurrentLeader),
                AwaitCommit(CurrentLeader, {LastIndex, CurrentTerm}, 20)
        end,
        UId = ra_directory:uid_of(quorum_queues, RaName),
        Kept = MoveAside(UId, KeptDirectory),
        %% This fails at its last step if the replica was never registered here.
        DeleteResult = rabbit_quorum_queue:delete_member(VHost, Name, node()),
        DeleteResult =:= ok orelse UId =:= undefined orelse error(DeleteResult),
        persistent_term:erase({rmqcluster_crashed_until, RaName, UId}),
        ok = rabbit_quorum_queue:add_member(VHost, Name, node(), promotable, 10000),
        #{kept => Kept}
    catch _:Reason -> #{error => unicode:characters_to_binary(io_lib:format("~0tP", [Reason, 10]))}
    end
end.
