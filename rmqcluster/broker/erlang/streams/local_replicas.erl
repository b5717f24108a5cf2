%% Lists the writers and replicas of streams that run on this node, each as {Role, StreamId, Epoch, Position,
%% LastOffset}. Position is the committed offset for a writer (the stream's leader), and LastOffset for a replica.
%%
%% Epoch is the stream's own, which rises with each election of a writer, and is unrelated to the lease's epoch.
%% We report 0 in its place for a process that must count neither as down nor as caught up. There are three cases:
%% - The process is loading its log.
%% - The stream coordinator is a Raft cluster, and consumers find a replica through its member on this node. That member
%%   does not know the replica yet, or does not exist yet, as on a node that has just joined.
%% - osiris_server_sup, the Erlang supervisor of these processes, does not answer in time. It is blocked while it stops
%%   a child or, on RabbitMQ 3.10, starts one.
%%
%% Offsets and epochs come from the counters (metrics) that Osiris keeps for each process. A counter outlives a process
%% that was killed or failed to start, so the list of processes comes from osiris_server_sup. Only in the third case is
%% every process that has a counter listed instead.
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
    %% Sets a replica's epoch to 0 unless the coordinator's local member knows the replica. Writers are left unchanged.
    %% The second argument is the accumulator of mapfoldl: `answers` until a call raises any exception, such as a
    %% timeout, and then `silent`. The remaining replicas then get epoch 0 without a call, which could take 2 s each.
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
        %% The supervisor is blocked: the third case above.
        exit:{timeout, _} -> [setelement(3, Describe(Role, Id), 0) || {Role, Id} <- maps:keys(Counters)];
        %% The supervisor does not run, so neither does any writer or replica.
        exit:_ -> []
    end
end.
