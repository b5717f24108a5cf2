%% Before this broker stops, hands the leaders of its quorum queues in turn to the other members that run and are not
%% drained, and that of Khepri too. Returns the number of queues for which it tried a transfer.
fun() ->
    _ = [code:ensure_loaded(Module) || Module <- [rabbit_nodes, rabbit_khepri]],
    %% Stop RabbitMQ's statistics now. Their handler ends with a call to the application controller, which answers
    %% nobody while the VM stops, so every stop would take five seconds longer (3.10.8). A broker without statistics has
    %% no such handler.
    _ = gen_event:delete_handler(rabbit_event, rabbit_mgmt_db_handler, []),
    Running = case erlang:function_exported(rabbit_nodes, list_running, 0) of
        true -> rabbit_nodes:list_running(); false -> rabbit_nodes:all_running() end,
    Heirs = rabbit_maintenance:filter_out_drained_nodes_local_read(Running -- [node()]),
    NodesOf = fun(Queue) -> case maps:get(nodes, amqqueue:get_type_state(Queue), []) of
        Map when is_map(Map) -> maps:keys(Map); List -> List end end,

    %% Hands over one queue's leader. Turn counts the transfers, and rotates through the possible heirs.
    HandOver = fun(Queue, Turn) ->
        case [Node || Node <- NodesOf(Queue), lists:member(Node, Heirs)] of
            [] -> Turn;
            Candidates ->
                {RaName, _} = amqqueue:get_pid(Queue),
                Heir = lists:nth(Turn rem length(Candidates) + 1, lists:sort(Candidates)),
                _ = (catch ra:transfer_leadership({RaName, node()}, {RaName, Heir})),
                Turn + 1 end end,

    Transfers = lists:foldl(HandOver, 0, rabbit_amqqueue:list_local_leaders()),
    _ = case Heirs =/= [] andalso erlang:function_exported(rabbit_khepri, transfer_leadership, 1) of
        true -> (catch rabbit_khepri:transfer_leadership(Heirs)); false -> ok end,
    Transfers
end.
