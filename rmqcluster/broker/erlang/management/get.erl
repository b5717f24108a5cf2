%% Returns the JSON with which the management plugin would answer an administrator's GET of a route, such as "/queues".
%% It calls the plugin's handler directly. It also plays the part of the HTTP server, because RabbitMQ 4.3 streams some
%% answers to that instead of returning them.
fun(Route, Query, Milliseconds) ->
    [{Handler, Options}] = [{Module, RouteOptions}
        || {Path, Module, RouteOptions} <- rabbit_mgmt_dispatcher:dispatcher(),
        Path =:= binary_to_list(Route)],
    Server = self(),
    Loopback = {{127, 0, 0, 1}, 0},
    Request = #{method => <<"GET">>, version => 'HTTP/1.1', path => <<"/api", Route/binary>>, qs => Query,
        headers => #{}, bindings => #{}, peer => Loopback, sock => Loopback, pid => Server, streamid => 1},
    Context = {context, {user, <<"rmqcluster">>, [administrator], []}, none, undefined},
    {Worker, Monitor} = spawn_monitor(fun() ->
        State = case Handler:init(Request, Options) of {_, _, {Mode, _}} -> {Mode, Context}; _ -> Context end,
        exit({answer, element(1, Handler:to_json(Request, State))})
    end),
    %% Gathers the parts that the handler streams, or takes the body that it returns.
    Collect = fun Again(Streamed) ->
        receive
            {{Server, 1}, {data, Worker, _, Data}} -> Worker ! {data_ack, Server}, Again([Streamed, Data]);
            {{Server, 1}, {response, Status, _, _}} -> error({http_status, Status});
            {'DOWN', Monitor, _, _, {answer, stop}} -> Streamed;
            {'DOWN', Monitor, _, _, {answer, Body}} -> Body;
            {'DOWN', Monitor, _, _, Reason} -> error(Reason)
        after Milliseconds -> exit(Worker, kill), error(timeout)
        end
    end,
    iolist_to_binary(Collect([]))
end.
