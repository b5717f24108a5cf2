%% Calls the management plugin's handlers directly. It also plays the part of the HTTP server, because RabbitMQ 4.3
%% streams some answers to that instead of returning them.
-module(rmqcluster_management).
-export([get/3]).

%% Returns the JSON with which the plugin would answer an administrator's GET of a route, such as "/queues".
get(Route, Query, TimeoutMs) ->
    [{Handler, Options}] = [{Module, RouteOptions}
        || {Path, Module, RouteOptions} <- rabbit_mgmt_dispatcher:dispatcher(), Path =:= binary_to_list(Route)],
    Loopback = {{127, 0, 0, 1}, 0},
    Request = #{method => <<"GET">>, version => 'HTTP/1.1', path => <<"/api", Route/binary>>, qs => Query,
        headers => #{}, bindings => #{}, peer => Loopback, sock => Loopback, pid => self(), streamid => 1},
    {Worker, Monitor} = spawn_monitor(fun() -> exit({answer, handle(Handler, Request, Options)}) end),
    iolist_to_binary(collect(Worker, Monitor, TimeoutMs, [])).

handle(Handler, Request, Options) ->
    Context = {context, {user, <<"rmqcluster">>, [administrator], []}, none, undefined},
    State = case Handler:init(Request, Options) of
        {_, _, {Mode, _}} -> {Mode, Context};
        _ -> Context
    end,
    element(1, Handler:to_json(Request, State)).

%% Gathers the parts that the handler streams, or takes the body that it returns.
collect(Worker, Monitor, TimeoutMs, Streamed) ->
    Server = self(),
    receive
        {{Server, 1}, {data, Worker, _, Data}} ->
            Worker ! {data_ack, Server},
            collect(Worker, Monitor, TimeoutMs, [Streamed, Data]);
        {{Server, 1}, {response, Status, _, _}} -> error({http_status, Status});
        {'DOWN', Monitor, _, _, {answer, stop}} -> Streamed;
        {'DOWN', Monitor, _, _, {answer, Body}} -> Body;
        {'DOWN', Monitor, _, _, Reason} -> error(Reason)
    after TimeoutMs ->
        exit(Worker, kill),
        error(timeout)
    end.
