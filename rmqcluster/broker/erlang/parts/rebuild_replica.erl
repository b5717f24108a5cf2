%% Replaces this broker's replica of a quorum queue. Returns #{kept => Directory | null} or #{error => Text}.
%%
%% Its files move only after the others have committed its removal. The new replica has another id, and no vote until
%% it has caught up. If this ends halfway, the next try or the growth of missing replicas completes it.
fun(VHost, Name) ->
    %% RabbitMQ 3.13 has no `ra:key_metrics` with a timeout.
    Metrics = fun({_, Host} = Server) -> erpc:call(Host, ra, key_metrics, [Server], 1000) end,
    AwaitCommit = fun Again(Leader, {Index, Term} = Entry, Tries) ->
        case Metrics(Leader) of
            #{term := Term, commit_index := Committed} when Committed >= Index -> ok;
            #{term := Term} when Tries > 0 -> timer:sleep(250), Again(Leader, Entry, Tries - 1);
            _ -> error(removal_not_committed)
        end
    end,
    MoveAside = fun
        (undefined, _) -> null;
        (Id, Parent) ->
            To = filename:join(Parent, Id),
            case file:rename(ra_env:server_data_dir(quorum_queues, Id), To) of
                ok -> To;
                {error, enoent} -> null
            end
    end,
    try
        ready = rabbit_boot_state:get(),
        false = rabbit_maintenance:is_being_drained_local_read(node()),
        erlang:function_exported(rabbit_quorum_queue, add_member, 5) orelse error(needs_non_voters),
        rabbit_feature_flags:get_state(quorum_queue_non_voters) =/= disabled orelse error(needs_non_voters),
        {ok, Queue} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
        {Ra, _} = amqqueue:get_pid(Queue),
        Nodes = case amqqueue:get_type_state(Queue) of
            #{nodes := #{} = ByNode} -> maps:keys(ByNode);
            #{nodes := Listed} -> Listed
        end,
        [_, _ | _] = Others = [{Ra, Node} || Node <- Nodes -- [node()]],
        Aside = filename:join(rabbit:data_dir(), "kept-replicas"),
        ok = filelib:ensure_path(Aside),
        _ = ra:stop_server(quorum_queues, {Ra, node()}),
        undefined = whereis(Ra),
        case ra:remove_member(Others, {Ra, node()}, 10000) of
            {ok, Removal, Remover} -> AwaitCommit(Remover, Removal, 20);
            {error, not_member} ->
                {ok, _, Current} = ra:members(Others, 5000),
                #{last_index := Last, term := CurrentTerm} = Metrics(Current),
                AwaitCommit(Current, {Last, CurrentTerm}, 20)
        end,
        UId = ra_directory:uid_of(quorum_queues, Ra),
        Kept = MoveAside(UId, Aside),
        %% This fails at its last step if the replica was never registered here.
        Deleted = rabbit_quorum_queue:delete_member(VHost, Name, node()),
        Deleted =:= ok orelse UId =:= undefined orelse error(Deleted),
        persistent_term:erase({rmqcluster_crashed_until, Ra, UId}),
        ok = rabbit_quorum_queue:add_member(VHost, Name, node(), promotable, 10000),
        #{kept => Kept}
    catch _:Reason -> #{error => unicode:characters_to_binary(io_lib:format("~0tP", [Reason, 10]))}
    end
end.
