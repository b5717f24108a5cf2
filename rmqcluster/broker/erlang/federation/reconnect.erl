%% Restarts the links of federated exchanges that a drain has disconnected. Connected links ignore the request.
fun() ->
    rabbit_federation_exchange_link:reconnect_all(),
    null
end.
