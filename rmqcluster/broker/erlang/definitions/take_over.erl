%% Returns the request that hand_over.erl left, and erases it everywhere.
fun() ->
    Request = persistent_term:get(rmqcluster_request, base64:encode(<<"null">>)),
    _ = erpc:multicall([node() | nodes()], persistent_term, erase, [rmqcluster_request], 5000),
    Request
end.
