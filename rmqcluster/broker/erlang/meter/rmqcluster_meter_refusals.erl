%% What this broker has refused its clients: for each account and cause, a count and the latest case.
%%
%% A failed login is an event. For the error that closes a channel or a connection, RabbitMQ has neither an event nor
%% a counter, so those are taken from its log.
-module(rmqcluster_meter_refusals).
-export([watch_log/1, unwatch_log/0, filter/2, of_login/1, note/2, read/1]).
-import(rmqcluster_meter_tools, [attempt/1, text/1, largest/3]).

counted_max() -> 2000.
rows_max() -> 100.
reason_characters() -> 600.

%% A filter, because RabbitMQ reconfigures handlers. A meter that was killed has left its own behind.
watch_log(PassOn) ->
    unwatch_log(),
    ok = logger:add_primary_filter(rmqcluster_meter_refusals, {fun rmqcluster_meter_refusals:filter/2, PassOn}).

unwatch_log() -> logger:remove_primary_filter(rmqcluster_meter_refusals).

%% It runs in the process that logs, while the connection is still known. `ignore` leaves the entry as it is.
filter(#{level := error, msg := {Format, Values}}, PassOn) ->
    attempt(fun() -> PassOn(of_log(Format, Values)) end),
    ignore;
filter(_, _) -> ignore.

of_log("Channel error on connection" ++ _, [Connection, _, VHost, Account, _, Error]) ->
    of_error(Connection, VHost, Account, Error);
of_log("Error on AMQP connection" ++ _, [Connection, _, VHost, Account, _, _, Error]) ->
    of_error(Connection, VHost, Account, Error);
of_log(_, _) -> none.

of_error(_, _, <<"none">>, _) -> none;  % a link has its own warning
of_error(Connection, VHost, Account, Error) ->
    Pattern = "^operation (\\S+) caused a (channel|connection) exception "
              "(access_refused|resource_locked|precondition_failed|not_implemented|internal_error): (.*)",
    case re:run(Error, Pattern, [unicode, dotall, {capture, all_but_first, binary}]) of
        {match, [Operation, Closed, Cause, Explanation]} ->
            Client = case rmqcluster_meter_clients:of_connection(Connection, #{}) of
                #{client := Known} -> tuple_to_list(Known);
                null -> [text(Account)]
            end,
            Reason = binary:copy(string:slice(unquoted(Closed, Explanation), 0, reason_characters())),
            {refused, #{cause => text(Cause), client => Client, vhost => text(VHost), operation => text(Operation),
                        reason => Reason}};
        nomatch -> none
    end.

%% The reason for closing a connection is logged as an Erlang string.
unquoted(<<"connection">>, <<$", _/binary>> = Quoted) ->
    case erl_scan:string(unicode:characters_to_list(Quoted)) of
        {ok, [{string, _, Characters}], _} -> unicode:characters_to_binary(Characters);
        _ -> Quoted
    end;
unquoted(_, Explanation) -> Explanation.

of_login(Get) ->
    Name = case Get(name) of Given when is_binary(Given) -> text(Given); _ -> <<>> end,
    %% Only the built-in backend's reasons, which begin with the user: another may quote the token that it was given.
    Reason = case attempt(fun() -> text(unicode:characters_to_binary(Get(error))) end) of
        <<"user '", _/binary>> = BuiltIn -> BuiltIn;
        _ -> <<>>
    end,
    %% RabbitMQ's name for it has the port, which tells the clients of a proxy apart. The event lacks the client's own.
    Connection = case Get(connection_name) of Ends when is_binary(Ends) -> text(Ends); _ -> <<>> end,
    {refused, {login, Name, [peer(Get(peer_host), Get(connection_name)), Connection], Reason}}.

%% MQTT gives the address only within the connection's name.
peer(undefined, Connection) when is_binary(Connection) ->
    case re:run(Connection, "^\\[?([^] ]+)]?:\\d+ -> ", [{capture, all_but_first, binary}]) of
        {match, [Address]} -> text(Address);
        nomatch -> <<>>
    end;
peer(Host, _) -> rmqcluster_meter_clients:address(Host).

%% A name that is no account may be a password. It goes no further, and neither does the reason, which repeats it.
note({login, Name, Origin, Reason}, Counted) ->
    case attempt(fun() -> rabbit_auth_backend_internal:lookup_user(Name) end) of
        {ok, _} -> note(#{cause => login, client => [Name | Origin], reason => Reason}, Counted);
        {error, not_found} -> note(#{cause => unknown_login, client => [<<>> | Origin]}, Counted);
        _ -> Counted
    end;
note(#{cause := Cause, client := [Account | _]} = Latest, Counted) ->
    Key = {Account, Cause},
    case {Counted, map_size(Counted) < counted_max()} of
        {#{Key := #{count := Count}}, _} -> Counted#{Key := Latest#{count => Count + 1}};
        {_, true} -> Counted#{Key => Latest#{count => 1}};
        {_, false} -> Counted
    end.

%% null if errors do not reach the filter.
read(Counted) ->
    #{level := Level} = logger:get_primary_config(),
    case lists:member(Level, [critical, alert, emergency, none]) of
        true -> null;
        false -> largest(rows_max(), fun(#{count := Count}) -> Count end, maps:values(Counted))
    end.
