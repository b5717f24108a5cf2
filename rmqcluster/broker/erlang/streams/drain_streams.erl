%% Completes RabbitMQ's own drain: moves the leaders of streams off this broker, and disconnects its stream clients.
%% Returns the labels of the streams that it still leads after at most Seconds.
%%
%% A leader is moved by restarting its stream, which elects the replica with the longest log. Under load that is often
%% the old leader, so the restart is repeated.
fun(Seconds) ->
    EndsAt = erlang:monotonic_time(millisecond) + 1000 * Seconds,
    MsLeft = fun() -> max(0, EndsAt - erlang:monotonic_time(millisecond)) end,
    LedHere = [Queue || Queue <- rabbit_amqqueue:list(), amqqueue:get_type(Queue) =:= rabbit_stream_queue,
        maps:get(leader_node, amqqueue:get_type_state(Queue), none) =:= node()],
    Candidates = rabbit_maintenance:primary_replica_transfer_candidate_nodes(),
    _ = code:ensure_loaded(rabbit_stream_coordinator),
    CanRestart = erlang:function_exported(rabbit_stream_coordinator, restart_stream, 2),

    Restart = fun(Queue, Heirs) ->
        Options = #{preferred_leader_node => lists:nth(rand:uniform(length(Heirs)), Heirs)},
        erpc:send_request(node(), rabbit_stream_coordinator, restart_stream, [Queue, Options])
    end,
    %% Restarts these streams until each has a leader elsewhere or the time is up, and returns those that have not
    %% moved.
    Move = fun Again(Queues) ->
        Requests = [{Queue, Restart(Queue, Heirs)} || CanRestart, MsLeft() > 0, Queue <- Queues,
            Replicas <- [maps:get(nodes, amqqueue:get_type_state(Queue))],
            [_ | _] = Heirs <- [[Node || Node <- Replicas, lists:member(Node, Candidates)]]],
        Moved = [Queue || {Queue, Request} <- Requests,
            {ok, Leader} <- [catch erpc:receive_response(Request, MsLeft())], Leader =/= node()],
        case length(Moved) < length(Requests) of
            true -> timer:sleep(500), Again(Queues -- Moved);
            false -> Queues -- Moved
        end
    end,
    Remaining = Move(LedHere),

    [Pid ! {shutdown, "Node was put into maintenance mode"} || is_pid(whereis(rabbit_stream_sup)),
        Pid <- processes(), {rabbit_stream_reader, init, _} <- [proc_lib:initial_call(Pid)]],
    [<<VHost/binary, " ", Name/binary>> || Queue <- Remaining, {_, VHost, _, Name} <- [amqqueue:get_name(Queue)]]
end.
