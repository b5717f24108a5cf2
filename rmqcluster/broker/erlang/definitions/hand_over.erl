%% Leaves a request, which is JSON in base64, with every broker.
%% A request holds the file's secrets, so it travels in the brokers' memory: no export, listing or disk has it.
fun(Request) ->
    _ = erpc:multicall([node() | nodes()], persistent_term, put, [rmqcluster_request, Request], 5000),
    null
end.
