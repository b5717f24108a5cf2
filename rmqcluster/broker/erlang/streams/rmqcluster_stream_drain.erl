%% Completes RabbitMQ's own drain: moves the leaders of streams off this broker, and disconnects its stream clients.
%%
%% A leader is moved by restarting its stream, which elects the replica with the longest log. Under load that is often
%% the old leader, so the restart is repeated.
-module(rmqcluster_stream_drain).
-export([drain/1]).

pause_ms() -> 500.

%% Returns the labels of the streams that this broker still leads after at most Seconds.
drain(Seconds) ->
    Until = erlang:monotonic_time(millisecond) + 1000 * Seconds,
    LedHere = [Queue || Queue <- rmqcluster_queue_records:of_type(rabbit_stream_queue),
        maps:get(leader_node, amqqueue:get_type_state(Queue), none) =:= node()],
    _ = code:ensure_loaded(rabbit_stream_coordinator),
    Remaining = case erlang:function_exported(rabbit_stream_coordinator, restart_stream, 2) of
        true -> move(LedHere, rabbit_maintenance:primary_replica_transfer_candidate_nodes(), Until);
        false -> LedHere
    end,
    _ = [Pid ! {shutdown, "Node was put into maintenance mode"} || is_pid(whereis(rabbit_stream_sup)),
        Pid <- processes(), {rabbit_stream_reader, init, _} <- [proc_lib:initial_call(Pid)]],
    lists:map(fun rmqcluster_queue_records:label/1, Remaining).

%% Restarts these streams until each has a leader elsewhere or the time is up, and returns those that have not moved.
move(Queues, Candidates, Until) ->
    Requests = [{Queue, restart(Queue, Heirs)} || ms_left(Until) > 0, Queue <- Queues,
        Replicas <- [rmqcluster_queue_records:replica_nodes(Queue)],
        [_ | _] = Heirs <- [[Node || Node <- Replicas, lists:member(Node, Candidates)]]],
    Moved = [Queue || {Queue, Request} <- Requests,
        {ok, Leader} <- [catch erpc:receive_response(Request, ms_left(Until))], Leader =/= node()],
    case length(Moved) < length(Requests) of
        true -> timer:sleep(pause_ms()), move(Queues -- Moved, Candidates, Until);
        false -> Queues -- Moved
    end.

restart(Queue, Heirs) ->
    Options = #{preferred_leader_node => lists:nth(rand:uniform(length(Heirs)), Heirs)},
    erpc:send_request(node(), rabbit_stream_coordinator, restart_stream, [Queue, Options]).

ms_left(Until) -> max(0, Until - erlang:monotonic_time(millisecond)).
