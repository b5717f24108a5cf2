%% Deletes the records of the classic queues of lost members, for `recover`.
%% Forgetting a member normally does that. But a member that Khepri dropped during the boot was never forgotten.
fun(LostNames) ->
    Lost = [binary_to_atom(NodeName, utf8) || NodeName <- LostNames],
    _ = [catch rabbit_amqqueue:internal_delete(Queue, <<"rmqcluster">>) || Queue <- rabbit_amqqueue:list(),
        amqqueue:get_type(Queue) =:= rabbit_classic_queue, is_pid(amqqueue:get_pid(Queue)),
        lists:member(node(amqqueue:get_pid(Queue)), Lost)],
    null
end.
