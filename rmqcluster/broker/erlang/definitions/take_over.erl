%% Returns the request that hand_over.erl has left, or JSON's null in base64, and erases it on every connected broker.
fun() ->
    Request = persistent_term:get(rmqcluster_request, base64:encode(<<"null">>)),
    _ = erpc:multicall([node() | nodes()], persistent_term, erase, [rmqcluster_request], 5000),
    Request
end.
