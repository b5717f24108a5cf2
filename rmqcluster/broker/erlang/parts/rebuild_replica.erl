%% Replaces this broker's replica of a quorum queue with a new one. Returns #{kept => Directory | null}, where the old
%% files were moved, or #{error => Text}. The queue needs at least two other replicas.
%%
%% The files move only after the other replicas have committed the removal. The new replica has another id, and no vote
%% until it has caught up. If this stops halfway, the next try or the lease holder's adding of missing replicas
%% completes it.
fun(VHost, Name) ->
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
        %% Make the directory first, so that a full disk stops this before any change.
        _ = rmqcluster_removal:kept_directory(),
        _ = ra:stop_server(quorum_queues, {RaName, node()}),
        rmqcluster_removal:leave({RaName, node()}, Others),
        UId = ra_directory:uid_of(quorum_queues, RaName),
        Kept = rmqcluster_removal:set_aside(UId),
        %% This fails at its last step if the replica was never registered here.
        DeleteResult = rabbit_quorum_queue:delete_member(VHost, Name, node()),
        DeleteResult =:= ok orelse UId =:= undefined orelse error(DeleteResult),
        persistent_term:erase({rmqcluster_crashed_until, RaName, UId}),
        ok = rabbit_quorum_queue:add_member(VHost, Name, node(), promotable, 10000),
        #{kept => Kept}
    catch _:Reason -> #{error => unicode:characters_to_binary(io_lib:format("~0tP", [Reason, 10]))}
    end
end.
