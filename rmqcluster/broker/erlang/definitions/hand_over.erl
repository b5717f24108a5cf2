%% Leaves a request to apply definitions with every connected broker, for the lease holder to fetch with take_over.erl.
%% The request is JSON in base64. It holds the file's secrets, so it is kept only in the brokers' memory, where no
%% export, listing or disk shows it.
fun(Request) ->
    _ = erpc:multicall([node() | nodes()], persistent_term, put, [rmqcluster_request, Request], 5000),
    null
end.
