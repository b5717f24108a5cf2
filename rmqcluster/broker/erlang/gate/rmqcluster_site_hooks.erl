%% Keeps applications, shovels and federation links away from this member while its gate is not open. See
%% rmqcluster_site.erl. An open gate has no hook installed, and so costs clients nothing.
%%
%% An authentication backend ends each login of any protocol. It gives no answer, since client libraries take a refusal
%% as final, but try the next address after a lost connection. A channel interceptor stops the connections inside the
%% broker, which need no login. The management API stays open, and so do all protocols to the *admitted* accounts.
-module(rmqcluster_site_hooks).
-behaviour(rabbit_channel_interceptor).
-export([follow/2, clients/0, user_login_authentication/2]).
-export([description/0, applies_to/0, init/1, intercept/3]).

reason() -> "this site does not serve; connect to the other one".
held_ms() -> 8000.  % how long a login waits for a gate that is asking
closing_ms() -> 2000.

%% Installs or removes the hooks for the gate's phase, which was Before, and closes the connections that it forbids.
follow(serving, serving) -> ok;
follow(_, serving) ->
    set_backends(backends() -- [rmqcluster_site_hooks]),
    rabbit_registry:unregister(channel_interceptor, <<"rmqcluster_site">>);
follow(Before, _) ->
    lists:member(rmqcluster_site_hooks, backends()) orelse set_backends([rmqcluster_site_hooks | backends()]),
    case rabbit_registry:lookup_module(channel_interceptor, rmqcluster_site) of
        {ok, _} -> ok;
        _ ->  % Check first: a module that the registry rejects would crash it, and the broker with it.
            true = lists:member({added_to_rabbit_registry, 2}, rabbit_channel_interceptor:module_info(exports)),
            ok = rabbit_registry:register(channel_interceptor, <<"rmqcluster_site">>, rmqcluster_site_hooks)
    end,
    %% A local shovel has no connection. It logs in when its supervisor starts it again.
    [exit(Pid, kill) || Before =:= serving, Pid <- processes(), initial_module(Pid) =:= rabbit_shovel_worker],
    [spawn(fun() -> close(Pid, Infos) end) || {Pid, Infos} <- clients()].

backends() -> {ok, Backends} = application:get_env(rabbit, auth_backends), Backends.
set_backends(Backends) -> application:set_env(rabbit, auth_backends, Backends).

initial_module(Pid) -> element(1, proc_lib:translate_initial_call(Pid)).

%% Returns {Pid, Infos} for each connection of an account that is not admitted.
clients() ->
    [{Pid, Infos} || {Pid, Infos} <- ets:tab2list(connection_created), node(Pid) =:= node(), is_process_alive(Pid),
        not is_admitted(proplists:get_value(user, Infos))].

is_admitted(Name) -> lists:member(Name, persistent_term:get('rmqcluster_site_admitted')).

%% Asks a connection to close, in the way of its protocol, and then ends it.
close(Pid, Infos) ->
    Monitor = monitor(process, Pid),
    spawn(fun() ->
        catch case {proplists:get_value(type, Infos), proplists:get_value(protocol, Infos)} of
            {direct, _} -> amqp_direct_connection:server_close(Pid, 320, reason());
            {_, {Major, _, _}} when is_integer(Major) -> rabbit_reader:shutdown(Pid, reason());
            {_, Protocol} when Protocol =:= {1, 0}; Protocol =:= <<"stream">> -> rabbit_reader:shutdown(Pid, reason());
            _ -> Pid ! {shutdown, reason()}
        end
    end),
    receive {'DOWN', Monitor, _, _, _} -> ok after closing_ms() -> exit(Pid, kill) end.

%% The callback of the authentication backend. It accepts nobody, so the configured backends decide as always.
user_login_authentication(Name, _) ->
    is_admitted(Name) orelse is_http_request() orelse await_opening(held_ms()) orelse begin
        process_flag(trap_exit, false),
        exit(self(), shutdown)  % RabbitMQ would catch an exception.
    end,
    {refused, "left to the next backend", []}.

%% A WebSocket may also run in a request's process, but only that has `connection` in its log metadata.
is_http_request() ->
    case {initial_module(self()), logger:get_process_metadata()} of
        {_, #{connection := _}} -> false;
        {Module, _} -> Module =:= cowboy_stream_h
    end.

await_opening(Ms) ->
    case rmqcluster_site:phase() of
        asking when Ms > 0 -> timer:sleep(100), await_opening(Ms - 100);
        Phase -> Phase =:= serving
    end.

%% The callbacks of the channel interceptor.

description() -> [{description, <<"Keeps channels from opening on a site that does not serve">>}].
applies_to() -> [].
init(Channel) -> is_admitted(catch element(2, rabbit_channel:get_user(Channel))).

intercept(Method, Content, IsAdmitted) ->
    IsAdmitted orelse rmqcluster_site:phase() =:= serving
        orelse rabbit_misc:protocol_error(connection_forced, reason(), []),
    {Method, Content}.
