%% After this broker was cut off, finds the connections that a proxy has closed in the meantime.
%%
%% The proxy's reset was lost in the cut, so their consumers would keep their messages until the next heartbeat.
%% A TCP keepalive draws another reset, and does nothing to a client that is still there.
-module(rmqcluster_janitor_sockets).
-export([watch/0]).

probing_ms() -> 5000.

watch() ->
    ok = net_kernel:monitor_nodes(true),
    loop(false).

loop(WasCutOff) ->
    receive
        {nodedown, _} -> loop(WasCutOff orelse not has_majority());
        {nodeup, _} when WasCutOff -> probe_connections(), loop(not has_majority());
        _ -> loop(WasCutOff)
    end.

has_majority() ->
    Members = rmqcluster_janitor:attempt(fun rabbit_nodes:list_members/0, []),
    2 * length(Members -- [node() | nodes()]) < length(Members).

probe_connections() ->
    Sockets = [Port || Port <- erlang:ports(), erlang:port_info(Port, name) =:= {name, "tcp_inet"},
        {ok, _} <- [inet:peername(Port)]],
    Names = [keepalive | [{raw, Level, Option, 4} || {raw, Level, Option, _} <- every_second()]],
    Usual = [{Socket, Options} || Socket <- Sockets, {ok, Options} <- [inet:getopts(Socket, Names)]],
    [inet:setopts(Socket, [{keepalive, true} | every_second()]) || {Socket, _} <- Usual],
    timer:sleep(probing_ms()),
    [inet:setopts(Socket, Options) || {Socket, Options} <- Usual].

%% TCP_KEEPCNT, TCP_KEEPINTVL and TCP_KEEPIDLE, as Linux numbers them. The count is too high to end a connection.
every_second() -> [{raw, 6, Option, <<Value:32/native>>} || {Option, Value} <- [{6, 127}, {5, 1}, {4, 1}]].
