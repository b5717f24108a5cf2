%% The gate for protocols without channels: their clients wait as they log in. Only two hooks run in a client's process
%% at that time and know its vhost: an authentication backend for MQTT, and a filter of the log for AMQP 1.0.
%% Where an older RabbitMQ tells neither of them the vhost, the login waits at the gate of any vhost.
-module(rmqcluster_logins).
-export([hook/0, unhook_after/1, user_login_authentication/2, hold_login/2, filter/2]).

%% May be repeated, and has to be: a broker that boots drops the backends that no plugin provides.
hook() ->
    alone(fun() ->
        Backends = backends(),
        lists:member(rmqcluster_logins, Backends) orelse set_backends([rmqcluster_logins | Backends]),
        logger:add_primary_filter(rmqcluster_logins, {fun rmqcluster_logins:filter/2, none}),
        %% The handlers keep their levels, so no more is written.
        logger:allow(info, rabbit_amqp_reader) orelse logger:set_module_level(rabbit_amqp_reader, info)
    end).

unhook_after(Gate) ->
    Monitor = monitor(process, Gate),
    receive {'DOWN', Monitor, _, _, _} -> ok end,
    alone(fun() -> rmqcluster_fence:fenced() =:= [] andalso unhook() end).

unhook() ->
    set_backends(backends() -- [rmqcluster_logins]),
    logger:remove_primary_filter(rmqcluster_logins),
    [logger:unset_module_level(Module) || {Module, info} <- logger:get_module_level(rabbit_amqp_reader)].

%% The next vhost's gate may rise while the last one's hooks are removed.
alone(Fun) -> global:trans({rmqcluster_logins, self()}, Fun, [node()]).

backends() -> {ok, Backends} = application:get_env(rabbit, auth_backends), Backends.
set_backends(Backends) -> application:set_env(rabbit, auth_backends, Backends).

%% It accepts nobody, so the configured backends decide as always. An exception would refuse a valid login.
user_login_authentication(_, Properties) ->
    catch hold_login(rabbit_misc:version(), maps:from_list(Properties)),
    {refused, "left to the next backend", []}.

hold_login(_, #{vhost := VHost, client_id := _}) ->
    hold_mqtt(rmqcluster_fence:gates_of(VHost));
hold_login("3." ++ _, Properties) when map_size(Properties) =:= 0 ->  % a certificate alone
    {Module, _, _} = proc_lib:translate_initial_call(self()),
    lists:member(Module, [rabbit_mqtt_reader, cowboy_tls]) andalso hold_mqtt(all_gates());
hold_login("4.0." ++ _, _) ->  % there only a reader of AMQP 1.0 names its connection for the log
    [wait_at(Gate) || #{connection := _} <- [logger:get_process_metadata()], Gate <- all_gates()];
hold_login(_, _) -> [].

hold_mqtt(Gates) -> [begin wait_at(Gate), hang_up_unless_silent() end || Gate <- Gates].
all_gates() -> lists:flatmap(fun rmqcluster_fence:gates_of/1, rmqcluster_fence:fenced()).

%% What a client has published without waiting for our answer would overtake what it repeats after that answer.
%% And the login of one that has given up would end its newer connection. A WebSocket is not read during the login, so
%% its silence is unknown.
hang_up_unless_silent() ->
    element(1, proc_lib:translate_initial_call(self())) =:= rabbit_mqtt_reader orelse hang_up(),
    receive
        {Data, _, _} when Data =:= tcp; Data =:= ssl; Data =:= tcp_error; Data =:= ssl_error -> hang_up();
        {Closed, _} when Closed =:= tcp_closed; Closed =:= ssl_closed -> hang_up()
    after 0 -> ok end.

%% From RabbitMQ 4.1 on, a reader logs with its vhost before it answers `open`.
filter(#{level := info, meta := #{mfa := {rabbit_amqp_reader, handle_connection_frame, _}, vhost := VHost}}, _) ->
    [wait_at(Gate) || Gate <- rmqcluster_fence:gates_of(VHost), not ets:member(connection_created, self())],
    ignore;
filter(_, _) -> ignore.

%% The deadline keeps the abandoned attempts of impatient clients from piling up.
wait_at(Gate) ->
    Monitor = monitor(process, Gate),
    receive {'DOWN', Monitor, _, _, _} -> ok after 30000 -> hang_up() end.

%% Without an answer, since libraries take a refused login for final. RabbitMQ would catch an exception.
hang_up() ->
    process_flag(trap_exit, false),
    exit(self(), shutdown).
