%% A job of the janitor: after this broker was cut off, finds the connections that a proxy has closed in the meantime.
%%
%% The proxy's TCP reset was lost in the cut, so those connections' consumers would keep their messages until the next
%% heartbeat. A TCP keepalive provokes another reset, and does no harm to a client that is still there.
-module(rmqcluster_janitor_sockets).
-export([watch/0]).

probing_ms() -> 5000.

watch() ->
    ok = net_kernel:monitor_nodes(true),
    loop(false).

%% Probes the connections whenever a member connects after this broker has been without a majority.
loop(WasCutOff) ->
    receive
        {nodedown, _} -> loop(WasCutOff orelse not has_majority());
        {nodeup, _} when WasCutOff -> probe_connections(), loop(not has_majority());
        _ -> loop(WasCutOff)
    end.

has_majority() ->
    Members = rmqcluster_janitor:attempt(fun rabbit_nodes:list_members/0, []),
    2 * length(Members -- [node() | nodes()]) < length(Members).

%% Makes every connected TCP socket send a keepalive each second for probing_ms(), and then restores its options.
probe_connections() ->
    Sockets = [Port || Port <- erlang:ports(), erlang:port_info(Port, name) =:= {name, "tcp_inet"},
        {ok, _} <- [inet:peername(Port)]],
    OptionNames = [keepalive | [{raw, Level, Option, 4} || {raw, Level, Option, _} <- every_second()]],
    SavedOptions = [{Socket, Options} || Socket <- Sockets, {ok, Options} <- [inet:getopts(Socket, OptionNames)]],
    [inet:setopts(Socket, [{keepalive, true} | every_second()]) || {Socket, _} <- SavedOptions],
    timer:sleep(probing_ms()),
    [inet:setopts(Socket, Options) || {Socket, Options} <- SavedOptions].

%% Returns the socket options for a keepalive each second: TCP_KEEPCNT, TCP_KEEPINTVL and TCP_KEEPIDLE, by their numbers
%% on Linux. The count is so high that unanswered keepalives end no connection.
every_second() -> [{raw, 6, Option, <<Value:32/native>>} || {Option, Value} <- [{6, 127}, {5, 1}, {4, 1}]].
