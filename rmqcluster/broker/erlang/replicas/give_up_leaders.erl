%% Hands this broker's leaders to the other members in turn, before it stops. Returns their number.
%% RabbitMQ's statistics end with a question to the application controller, which while the VM stops answers nobody:
%% five seconds of every stop (3.10.8). So they end here, while it still answers; a broker without them has no such
%% handler.
fun() ->
    _ = [code:ensure_loaded(M) || M <- [rabbit_nodes, rabbit_khepri]],
    _ = gen_event:delete_handler(rabbit_event, rabbit_mgmt_db_handler, []),
    Running = case erlang:function_exported(rabbit_nodes, list_running, 0) of
        true -> rabbit_nodes:list_running(); false -> rabbit_nodes:all_running() end,
    Heirs = rabbit_maintenance:filter_out_drained_nodes_local_read(Running -- [node()]),
    Nodes = fun(Q) -> case maps:get(nodes, amqqueue:get_type_state(Q), []) of
        Map when is_map(Map) -> maps:keys(Map); List -> List end end,

    Give = fun(Q, Turn) ->
        case [N || N <- Nodes(Q), lists:member(N, Heirs)] of
            [] -> Turn;
            Fit ->
                {Ra, _} = amqqueue:get_pid(Q),
                To = lists:nth(Turn rem length(Fit) + 1, lists:sort(Fit)),
                _ = (catch ra:transfer_leadership({Ra, node()}, {Ra, To})),
                Turn + 1 end end,

    Given = lists:foldl(Give, 0, rabbit_amqqueue:list_local_leaders()),
    _ = case Heirs =/= [] andalso erlang:function_exported(rabbit_khepri, transfer_leadership, 1) of
        true -> (catch rabbit_khepri:transfer_leadership(Heirs)); false -> ok end,
    Given
end.
