%% Deletes queues whose only replica is lost.
%% No majority may be left to agree to the deletion: then only its record is deleted (4.x takes a queue, 3.10 its name).
fun(Queues) ->
    User = <<"rmqcluster">>,
    Delete = fun(VHost, Name) ->
        Resource = rabbit_misc:r(VHost, queue, Name),
        Known = case rabbit_amqqueue:lookup(Resource) of {ok, Q} -> [Q]; _ -> [] end,
        case catch [{ok, _} = rabbit_amqqueue:delete(Found, false, false, User) || Found <- Known] of
            [_] -> ok;
            _ -> [catch rabbit_amqqueue:internal_delete(What, User) || What <- Known ++ [Resource]] end end,
    _ = [catch Delete(VHost, Name) || [VHost, Name] <- Queues],
    null
end.
