%% Clears an account's password, closes its connections, and withdraws its permissions in these vhosts, with which a
%% certificate would still let it in. Close is close_connections.erl.
%% The permissions go last: while it has any, the account counts as enabled, so an interrupted run is offered again.
fun(Close, Account, VHosts) ->
    ok = rabbit_auth_backend_internal:clear_password(Account, <<"rmqcluster">>),
    _ = Close([Account], <<"this account was disabled">>, 0),
    _ = [rabbit_auth_backend_internal:clear_permissions(Account, VHost, <<"rmqcluster">>) || VHost <- VHosts],
    null
end.
