%% Deletes the records of the classic queues of lost members.
%% Forgetting a member deletes its classic queues; one that Khepri dropped at the boot was never forgotten.
fun(LostNames) ->
    Lost = [binary_to_atom(Text, utf8) || Text <- LostNames],
    _ = [catch rabbit_amqqueue:internal_delete(Q, <<"rmqcluster">>) || Q <- rabbit_amqqueue:list(),
        amqqueue:get_type(Q) =:= rabbit_classic_queue, is_pid(amqqueue:get_pid(Q)),
        lists:member(node(amqqueue:get_pid(Q)), Lost)],
    null
end.
