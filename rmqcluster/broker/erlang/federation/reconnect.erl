%% Restarts the links of federated exchanges that a drain has disconnected.
fun() ->
    rabbit_federation_exchange_link:reconnect_all(),
    null
end.
