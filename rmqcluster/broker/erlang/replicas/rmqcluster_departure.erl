%% Prepares this broker for its stop. It needs few other modules, since the stop waits while they are compiled.
-module(rmqcluster_departure).
-export([give_up/0]).

%% Before this broker stops, hands the leaders of its quorum queues in turn to the other members that run and are not
%% drained, and that of Khepri too. Returns the number of queues for which it tried a transfer.
give_up() ->
    %% Stop RabbitMQ's statistics now. Their handler ends with a call to the application controller, which answers
    %% nobody while the VM stops, so every stop would take five seconds longer (3.10.8). A broker without statistics has
    %% no such handler.
    _ = gen_event:delete_handler(rabbit_event, rabbit_mgmt_db_handler, []),
    Heirs = rabbit_maintenance:filter_out_drained_nodes_local_read(rmqcluster_metadata:running() -- [node()]),
    Transfers = hand_over(rmqcluster_queue_records:led_here(), Heirs, 0),
    _ = Heirs =/= [] andalso (catch rabbit_khepri:transfer_leadership(Heirs)),  % Older releases lack this function.
    Transfers.

%% Turn counts the transfers, and rotates through the possible heirs.
hand_over([], _, Turn) -> Turn;
hand_over([Queue | Queues], Heirs, Turn) ->
    case lists:sort([Node || Node <- rmqcluster_queue_records:replica_nodes(Queue), lists:member(Node, Heirs)]) of
        [] -> hand_over(Queues, Heirs, Turn);
        Candidates ->
            RaName = rmqcluster_ra:name(Queue),
            Heir = lists:nth(Turn rem length(Candidates) + 1, Candidates),
            _ = (catch ra:transfer_leadership({RaName, node()}, {RaName, Heir})),
            hand_over(Queues, Heirs, Turn + 1)
    end.
