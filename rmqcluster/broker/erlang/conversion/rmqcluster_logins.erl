%% Makes MQTT, STOMP and AMQP 1.0 clients wait at their login while their vhost is fenced for a conversion.
%%
%% A gate is the process that exists on each member for as long as a vhost is fenced (see rmqcluster_fence). AMQP 0-9-1
%% clients wait for its end when they open a channel, but these protocols have no such channels. So they wait in one of
%% two hooks, which run in the client's own process during its login:
%% - An authentication backend holds MQTT logins, on RabbitMQ 4.0 also those of AMQP 1.0, and from 4.4 on those of
%%   STOMP, which has channels until then.
%% - A log filter holds AMQP 1.0 logins from RabbitMQ 4.1 on.
%% Where RabbitMQ does not tell the hook the vhost, the login waits while any vhost is fenced.
-module(rmqcluster_logins).
-export([hook/0, unhook_after/1, user_login_authentication/2, hold_login/2, filter/2]).

%% Installs both hooks. The gate calls this repeatedly, because a booting broker drops backends that no plugin provides.
hook() ->
    alone(fun() ->
        Backends = backends(),
        lists:member(rmqcluster_logins, Backends) orelse set_backends([rmqcluster_logins | Backends]),
        logger:add_primary_filter(rmqcluster_logins, {fun rmqcluster_logins:filter/2, none}),
        %% The filter needs the reader's info messages. The log's handlers keep their levels, so nothing more is
        %% written.
        logger:allow(info, rabbit_amqp_reader) orelse logger:set_module_level(rabbit_amqp_reader, info)
    end).

%% Waits until the gate has ended, and then removes the hooks unless there is a new gate.
unhook_after(Gate) ->
    Monitor = monitor(process, Gate),
    receive {'DOWN', Monitor, _, _, _} -> ok end,
    alone(fun() -> rmqcluster_fence:fenced() =:= [] andalso unhook() end).

unhook() ->
    set_backends(backends() -- [rmqcluster_logins]),
    logger:remove_primary_filter(rmqcluster_logins),
    [logger:unset_module_level(Module) || {Module, info} <- logger:get_module_level(rabbit_amqp_reader)].

%% Runs Fun under a mutex that is local to this member, so that installing and removing the hooks never overlap.
%% The next vhost's gate may start, and call hook/0, while the previous gate's hooks are being removed.
%% Its name is quoted, so that all releases share it.
alone(Fun) -> global:trans({'rmqcluster_logins', self()}, Fun, [node()]).

backends() -> {ok, Backends} = application:get_env(rabbit, auth_backends), Backends.
set_backends(Backends) -> application:set_env(rabbit, auth_backends, Backends).

%% The callback of the authentication backend: waits for the gate, and then passes the login on.
%% It accepts nobody, so the configured backends decide as always. It must not raise, which would refuse a valid login.
user_login_authentication(_, Properties) ->
    catch hold_login(rabbit_misc:version(), maps:from_list(Properties)),
    {refused, "left to the next backend", []}.

%% Waits for the gate if this login is one that has to wait. The first argument is RabbitMQ's version.
hold_login(_, #{vhost := VHost, client_id := _}) ->
    hold_mqtt(rmqcluster_fence:gates_of(VHost));
hold_login("3." ++ _, Properties) when map_size(Properties) =:= 0 ->  % a login by certificate alone
    {Module, _, _} = proc_lib:translate_initial_call(self()),
    %% Such a login names neither protocol nor vhost, so the kind of process has to tell whether it is MQTT:
    %% rabbit_mqtt_reader serves plain MQTT, and cowboy_tls a WebSocket over TLS, as Web MQTT uses it.
    lists:member(Module, [rabbit_mqtt_reader, cowboy_tls]) andalso hold_mqtt(all_gates());
hold_login("4.0." ++ _, _) ->  % In 4.0, only an AMQP 1.0 reader has `connection` in its log metadata.
    [wait_at(Gate) || #{connection := _} <- [logger:get_process_metadata()], Gate <- all_gates()];
hold_login(_, #{vhost := VHost}) -> [wait_at(Gate) || is_stomp(), Gate <- rmqcluster_fence:gates_of(VHost)];
hold_login(_, _) -> [wait_at(Gate) || is_stomp(), Gate <- all_gates()].  % STOMP with a certificate alone

%% Tells whether this process, whose login is not one of MQTT, serves a STOMP client. Web STOMP runs in a process of the
%% web server, like a request to the management API, but only a WebSocket has `connection` in its log metadata.
is_stomp() ->
    case {proc_lib:translate_initial_call(self()), logger:get_process_metadata()} of
        {{rabbit_stomp_reader, _, _}, _} -> true;
        {{Module, _, _}, #{connection := _}} -> lists:prefix("cowboy_", atom_to_list(Module));
        _ -> false
    end.

hold_mqtt(Gates) -> [begin wait_at(Gate), hang_up_unless_silent() end || Gate <- Gates].
all_gates() -> lists:flatmap(fun rmqcluster_fence:gates_of/1, rmqcluster_fence:fenced()).

%% Closes this MQTT connection, unless its client has been silent while it waited.
%% - A client may publish before it has the CONNACK. Those messages would overtake the older ones that it resends after
%%   the CONNACK.
%% - A client that has closed this socket may have connected again. Completing the old login would take over its client
%%   id, and so disconnect the newer connection.
%% A WebSocket is not read during the login, so its silence cannot be checked, and it is always closed.
hang_up_unless_silent() ->
    element(1, proc_lib:translate_initial_call(self())) =:= rabbit_mqtt_reader orelse hang_up(),
    receive
        {Data, _, _} when Data =:= tcp; Data =:= ssl; Data =:= tcp_error; Data =:= ssl_error -> hang_up();
        {Closed, _} when Closed =:= tcp_closed; Closed =:= ssl_closed -> hang_up()
    after 0 -> ok end.

%% The log filter: makes an AMQP 1.0 login wait for the gate, and never changes what is logged.
%% From RabbitMQ 4.1 on, a reader logs a line with its vhost before it answers `open`.
filter(#{level := info, meta := #{mfa := {rabbit_amqp_reader, handle_connection_frame, _}, vhost := VHost}}, _) ->
    %% RabbitMQ's table connection_created has the connections that are open already. Only a new one has to wait.
    [wait_at(Gate) || Gate <- rmqcluster_fence:gates_of(VHost), not ets:member(connection_created, self())],
    ignore;
filter(_, _) -> ignore.

%% Blocks until the gate ends, or hangs up after 30 s so that the abandoned attempts of clients do not pile up.
wait_at(Gate) ->
    Monitor = monitor(process, Gate),
    receive {'DOWN', Monitor, _, _, _} -> ok after 30000 -> hang_up() end.

%% Ends this connection's process without an answer, since client libraries take a refused login as final.
%% It uses an exit signal, because RabbitMQ would catch an exception.
hang_up() ->
    process_flag(trap_exit, false),
    exit(self(), shutdown).
