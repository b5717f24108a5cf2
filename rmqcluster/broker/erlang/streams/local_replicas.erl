%% Lists the writers and replicas that run on this node, as {Role, StreamId, Epoch, Position, LastOffset}.
%% The epoch is 0 while a process loads its log. A writer's position is what it has committed.
%%
%% A consumer finds its replica through this node's server of the stream coordinator. A node that has just joined runs
%% replicas before it has one. Until that server knows a replica, the epoch is 0 too.
%%
%% A counter outlives a process that was killed or failed to start, so only the supervisor knows what runs.
%% It is silent while it stops a process, and on RabbitMQ 3.10 while it starts one. Then each counter gets the epoch 0,
%% so that its replica counts neither as down nor as caught up.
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
    %% A coordinator that has let one question time out is not asked again.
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
