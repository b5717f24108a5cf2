%% The part of the meter that records what this broker has refused its clients: for each account and cause, a count and
%% the latest case.
%%
%% A failed login is an event. For the error that closes a channel or a connection, RabbitMQ has neither an event nor a
%% counter, so those are taken from its log. From RabbitMQ 4.4 on, so is a failed login of STOMP.
-module(rmqcluster_meter_refusals).
-export([watch_log/1, unwatch_log/0, filter/2, of_login/1, note/2, read/1]).
-import(rmqcluster_meter_tools, [attempt/1, text/1, largest/3]).

counted_max() -> 2000.
rows_max() -> 100.
reason_characters() -> 600.
causes() -> [access_refused, resource_locked, precondition_failed, not_implemented, internal_error].

%% Has PassOn called with each refusal in the log. It installs a filter and not a handler, because RabbitMQ reconfigures
%% its handlers. It first removes the filter that a killed meter may have left behind.
watch_log(PassOn) ->
    unwatch_log(),
    ok = logger:add_primary_filter(rmqcluster_meter_refusals, {fun rmqcluster_meter_refusals:filter/2, PassOn}).

unwatch_log() -> logger:remove_primary_filter(rmqcluster_meter_refusals).

%% The logger's filter. It runs in the process that logs, while the connection is still known. Returning `ignore` leaves
%% the entry as it is.
filter(#{level := error, msg := {Format, Values}}, PassOn) ->
    attempt(fun() -> PassOn(of_log(Format, Values)) end),
    ignore;
filter(#{msg := {"STOMP login failed for user '~ts': authentication failed", [Name]}, meta := Meta}, PassOn) ->
    attempt(fun() -> PassOn(of_stomp_login(Name, Meta)) end),
    ignore;
filter(_, _) -> ignore.

%% Turns a log entry into {refused, Refusal}, or `none` if it is no refusal.
of_log("Channel error on connection" ++ _, [Connection, _, VHost, Account, _, Error]) ->
    of_error(Connection, VHost, Account, Error);
of_log("Error on AMQP connection" ++ _, [Connection, _, VHost, Account, _, _, Error]) ->
    of_error(Connection, VHost, Account, Error);
of_log("STOMP error frame sent" ++ _, [Cause, Explanation, _]) when is_atom(Cause) ->
    %% Before RabbitMQ 4.4, this process is not the connection, and its channel has logged the error.
    case lists:member(Cause, causes()) andalso rmqcluster_meter_clients:of_connection(self(), #{}) of
        #{client := Client, vhost := VHost} ->
            refusal(Cause, tuple_to_list(Client), VHost, none, unicode:characters_to_binary(Explanation));
        _ -> none
    end;
of_log(_, _) -> none.

%% Parses RabbitMQ's description of an AMQP error into {refused, Refusal}, or `none` for an error of another kind.
of_error(_, _, <<"none">>, _) -> none;  % a shovel or federation link, which has its own warning
of_error(Connection, VHost, Account, Error) ->
    Causes = lists:join("|", lists:map(fun atom_to_list/1, causes())),
    Pattern = ["^operation (\\S+) caused a (channel|connection) exception (", Causes, "): (.*)"],
    case re:run(Error, Pattern, [unicode, dotall, {capture, all_but_first, binary}]) of
        {match, [Operation, Scope, Cause, Explanation]} ->
            Client = case rmqcluster_meter_clients:of_connection(Connection, #{}) of
                #{client := KnownClient} -> tuple_to_list(KnownClient);
                null -> [text(Account)]
            end,
            refusal(Cause, Client, VHost, Operation, unquoted(Scope, Explanation));
        nomatch -> none
    end.

refusal(Cause, Client, VHost, Operation, Explanation) ->
    {refused, #{cause => text(Cause), client => Client, vhost => text(VHost), operation => text(Operation),
                reason => binary:copy(string:slice(Explanation, 0, reason_characters()))}}.

%% Returns the explanation as plain text. That for closing a connection is logged as a quoted Erlang string.
unquoted(<<"connection">>, <<$", _/binary>> = Quoted) ->
    case erl_scan:string(unicode:characters_to_list(Quoted)) of
        {ok, [{string, _, Characters}], _} -> unicode:characters_to_binary(Characters);
        _ -> Quoted
    end;
unquoted(_, Explanation) -> Explanation.

%% Turns the event of a failed login into a refusal. Get returns one of the event's properties.
of_login(Get) ->
    Name = case Get(name) of UserName when is_binary(UserName) -> text(UserName); _ -> <<>> end,
    %% Keep only the built-in backend's reasons, which begin with the user. Another backend may quote the token that it
    %% was given.
    Reason = case attempt(fun() -> text(unicode:characters_to_binary(Get(error))) end) of
        <<"user '", _/binary>> = BuiltIn -> BuiltIn;
        _ -> <<>>
    end,
    %% The event lacks the name that the client gave its connection. RabbitMQ's name for it has the port, which tells
    %% the clients of a proxy apart.
    Connection = case Get(connection_name) of Endpoints when is_binary(Endpoints) -> text(Endpoints); _ -> <<>> end,
    {refused, {login, Name, [peer(Get(peer_host), Get(connection_name)), Connection], Reason}}.

%% Turns the log entry of a failed STOMP login into a refusal, or `none` before RabbitMQ 4.4, which has the event too.
of_stomp_login(Name, #{connection := Connection}) ->
    case erlang:function_exported(rabbit_stomp_processor, connection_created, 2) of
        true -> of_login(fun(Key) -> maps:get(Key, #{name => Name, connection_name => Connection}, undefined) end);
        false -> none
    end.

%% Returns the client's address. MQTT and STOMP give it only as a part of the connection's name.
peer(undefined, Connection) when is_binary(Connection) ->
    case re:run(Connection, "^\\[?([^] ]+)]?:\\d+ -> ", [{capture, all_but_first, binary}]) of
        {match, [Address]} -> text(Address);
        nomatch -> <<>>
    end;
peer(Host, _) -> rmqcluster_meter_clients:address(Host).

%% Counts a refusal, and keeps it as the latest of its account and cause.
%% A login name that is no account may be a password. It is dropped here, and so is the reason, which repeats it.
note({login, Name, Origin, Reason}, Refusals) ->
    case attempt(fun() -> rabbit_auth_backend_internal:lookup_user(Name) end) of
        {ok, _} -> note(#{cause => login, client => [Name | Origin], reason => Reason}, Refusals);
        {error, not_found} -> note(#{cause => unknown_login, client => [<<>> | Origin]}, Refusals);
        _ -> Refusals
    end;
note(#{cause := Cause, client := [Account | _]} = Latest, Refusals) ->
    Key = {Account, Cause},
    case {Refusals, map_size(Refusals) < counted_max()} of
        {#{Key := #{count := Count}}, _} -> Refusals#{Key := Latest#{count => Count + 1}};
        {_, true} -> Refusals#{Key => Latest#{count => 1}};
        {_, false} -> Refusals
    end.

%% Returns the most frequent refusals, or null if the log level keeps errors from reaching the filter.
read(Refusals) ->
    #{level := Level} = logger:get_primary_config(),
    case lists:member(Level, [critical, alert, emergency, none]) of
        true -> null;
        false -> largest(rows_max(), fun(#{count := Count}) -> Count end, maps:values(Refusals))
    end.
