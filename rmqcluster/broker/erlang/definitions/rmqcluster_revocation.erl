%% Lists and closes the connections of accounts, on all running members, and disables accounts.
-module(rmqcluster_revocation).
-export([connections_of/1, close_connections/3, disable_account/2, has_connections/1]).

actor() -> <<"rmqcluster">>.
closing_ms() -> 10000.

%% Returns the open connections of these accounts, each as [Account, VHost, Name].
connections_of(Accounts) ->
    [[Account, field(vhost, Connection), field(name, Connection)]
        || Account <- Accounts, Connection <- rabbit_connection_tracking:list_of_user(Account)].

%% Closes the connections that these accounts have now, after DelayMs, and returns their number. Later ones stay open.
%% Each connection's own broker does it, so it happens even if this one stops. Without a delay, it waits up to 10 s.
close_connections(Accounts, Reason, DelayMs) ->
    Requests = [ask_to_close(Connection, Reason, DelayMs)
        || Account <- Accounts, Connection <- rabbit_connection_tracking:list_of_user(Account)],
    Until = erlang:monotonic_time(millisecond) + closing_ms(),
    _ = [catch erpc:wait_response(Request, max(0, Until - erlang:monotonic_time(millisecond))) || Request <- Requests],
    length(Requests).

ask_to_close(Connection, Reason, DelayMs) ->
    Call = [rabbit_connection_tracking, close_connections, [[Connection], binary_to_list(Reason), 0]],
    case DelayMs of
        0 -> erpc:send_request(field(node, Connection), erlang, apply, Call);
        _ -> erpc:send_request(field(node, Connection), timer, apply_after, [DelayMs | Call])
    end.

%% Clears an account's password, closes its connections, and withdraws its permissions in these vhosts, with which a
%% certificate would still let it in.
%% The permissions go last: while it has any, the account counts as enabled, so an interrupted run is offered again.
disable_account(Account, VHosts) ->
    ok = rabbit_auth_backend_internal:clear_password(Account, actor()),
    _ = close_connections([Account], <<"this account was disabled">>, 0),
    _ = [rabbit_auth_backend_internal:clear_permissions(Account, VHost, actor()) || VHost <- VHosts],
    null.

%% Tells whether a vhost has a connection that is not closed.
has_connections(VHost) -> not lists:all(fun is_closed/1, rabbit_connection_tracking:list(VHost)).

%% RabbitMQ lists an AMQP connection that it has closed until the client replies, or for 30 s.
is_closed(Connection) ->
    {field(protocol, Connection), field(type, Connection)} =:= {{0, 9, 1}, network}
        andalso (catch rabbit_reader:info(field(pid, Connection), [state])) =:= [{state, closed}].

%% Reads RabbitMQ's record `tracked_connection`.
field(Name, Connection) ->
    element(map_get(Name, #{node => 3, vhost => 4, name => 5, pid => 6, protocol => 7, type => 8}), Connection).
