%% Deletes queues whose replicas are all lost. Each is given as [VHost, Name].
%% If no replica is left to agree to the deletion, only the queue's record is deleted. For that, RabbitMQ 4 takes the
%% record and 3.10 the name, so both are tried.
fun(Queues) ->
    User = <<"rmqcluster">>,
    Delete = fun(VHost, Name) ->
        Resource = rabbit_misc:r(VHost, queue, Name),
        Records = case rabbit_amqqueue:lookup(Resource) of {ok, Record} -> [Record]; _ -> [] end,
        case catch [{ok, _} = rabbit_amqqueue:delete(Queue, false, false, User) || Queue <- Records] of
            [_] -> ok;
            _ -> [catch rabbit_amqqueue:internal_delete(RecordOrName, User)
                || RecordOrName <- Records ++ [Resource]] end end,
    _ = [catch Delete(VHost, Name) || [VHost, Name] <- Queues],
    null
end.
