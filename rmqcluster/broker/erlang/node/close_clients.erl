%% Suspends this broker's listeners and closes its client connections, for a member that is being retired.
fun() ->
    _ = (catch rabbit_maintenance:suspend_all_client_listeners()),
    _ = rabbit_maintenance:close_all_client_connections(),
    null
end.
