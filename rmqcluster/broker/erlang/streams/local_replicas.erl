%% Lists the writers and replicas of streams that run on this node, each as {Role, StreamId, Epoch, Position,
%% LastOffset}. A writer's position is what it has committed.
%%
%% An epoch of 0 means that the process counts neither as down nor as caught up. It is reported in three cases:
%% - The process is loading its log.
%% - This node's server of the stream coordinator, through which consumers find a replica, does not know it yet. A node
%%   that has just joined runs replicas before it has such a server.
%% - The Erlang supervisor of the processes does not answer, as while it stops one or, on RabbitMQ 3.10, starts one.
%%   Every process that has a counter is then listed. Otherwise only that supervisor says what runs, because a counter
%%   outlives a process that was killed or failed to start.
fun() ->
    Overview = try osiris_counters:overview() catch error:_ -> #{} end,
    Counters = maps:from_list([{{Role, iolist_to_binary(Id)}, Counter}
        || {{Role, {resource, _, queue, _} = Name}, Counter} <- maps:to_list(Overview),
           {ok, Queue} <- [rabbit_amqqueue:lookup(Name)],
           #{name := Id} <- [amqqueue:get_type_state(Queue)]]),
    Describe = fun(Role, Id) ->
        Counter = maps:get({Role, Id}, Counters, #{epoch => 0}),
        LastOffset = maps:get(offset, Counter, -1),
        Offset = case Role of
            osiris_writer -> maps:get(committed_offset, Counter, -1);
            _ -> LastOffset
        end,
        %% RabbitMQ 3.10 counts no epochs.
        {Role, Id, maps:get(epoch, Counter, 1), Offset, LastOffset}
    end,
    %% Sets a replica's epoch to 0 unless the local coordinator knows it. After one timeout, that is not asked again.
    AsConsumersFindIt = fun
        ({osiris_replica, _, _, _, _} = Replica, silent) ->
            {setelement(3, Replica, 0), silent};
        ({osiris_replica, Id, _, _, _} = Replica, answers) ->
            try erpc:call(node(), rabbit_stream_coordinator, local_pid, [binary_to_list(Id)], 2000) of
                {ok, _} -> {Replica, answers};
                _ -> {setelement(3, Replica, 0), answers}
            catch _:_ -> {setelement(3, Replica, 0), silent}
            end;
        (Writer, Coordinator) ->
            {Writer, Coordinator}
    end,
    try gen_server:call(osiris_server_sup, which_children, 2000) of
        Children ->
            Running = [Describe(Role, iolist_to_binary(Id)) || {Id, Pid, _, [Role]} <- Children, is_pid(Pid)],
            element(1, lists:mapfoldl(AsConsumersFindIt, answers, Running))
    catch
        exit:{timeout, _} -> [setelement(3, Describe(Role, Id), 0) || {Role, Id} <- maps:keys(Counters)];
        exit:_ -> []
    end
end.
