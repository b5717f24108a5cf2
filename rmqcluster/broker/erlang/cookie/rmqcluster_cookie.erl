%% Gives running brokers another Erlang cookie, and renews what depends on it.
%% KeyringVariable is the environment variable in which each broker has the path of its keyring.
-module(rmqcluster_cookie).
-export([write_keyring/2, switch_all/4, switch/3, set_password/2, signatures/1, renew_signatures/2]).
-export([shovels/0, restart_shovels/1]).

switching_ms() -> 30000.

write_keyring(KeyringVariable, Content) ->
    write_secret(os:getenv(KeyringVariable), Content),
    null.

%% Switches all these nodes, and returns those for which that failed.
%% One broker switches all of them, so that killing the command cannot leave them with different cookies.
switch_all(Nodes, KeyringVariable, CookieFile, Cookie) ->
    Arguments = [KeyringVariable, CookieFile, Cookie],
    [Node || {Node, null} <- rmqcluster_code:on_nodes(Nodes, rmqcluster_cookie, switch, Arguments, switching_ms())].

%% Gives this broker the cookie: first on disk, and then in memory. CookieFile is in the directory of the keyring.
switch(KeyringVariable, CookieFile, Cookie) ->
    write_secret(filename:join(filename:dirname(os:getenv(KeyringVariable)), CookieFile), Cookie),
    is_pid(whereis(credentials_obfuscation_svc)) andalso obfuscate_with(Cookie),
    true = erlang:set_cookie(node(), binary_to_atom(Cookie, latin1)).

%% RabbitMQ encrypts the passwords of shovels and federation links with the cookie that it has booted with. From now on
%% it uses the one that all members will boot with, and can still read what it has encrypted before.
obfuscate_with(Cookie) ->
    case credentials_obfuscation:secret() of
        Cookie -> ok;
        Earlier ->
            ok = credentials_obfuscation:set_fallback_secret(Earlier),
            ok = credentials_obfuscation:set_secret(Cookie)
    end.

%% Returns [VHost, Name] for each dynamic shovel.
shovels() ->
    [[proplists:get_value(vhost, Row), proplists:get_value(name, Row)]
        || is_pid(whereis(rabbit_shovel_sup)), Row <- rabbit_runtime_parameters:list_component(<<"shovel">>)].

%% Starts these shovels anew from their parameters. The cluster keeps each one's encrypted URIs for a failover, and a
%% member that has booted with the new cookie could not read those.
restart_shovels(Shovels) ->
    [rabbit_shovel_parameters:notify(VHost, <<"shovel">>, Name, Definition, <<"rmqcluster">>)
        || [VHost, Name] <- Shovels, Definition <- [rabbit_runtime_parameters:value(VHost, <<"shovel">>, Name)],
           Definition =/= not_found],
    null.

%% Writes a file atomically, so that a power cut cannot leave it half written. Only its owner can ever read it.
write_secret(Path, Content) ->
    Temporary = Path ++ ".new",
    _ = file:delete(Temporary),
    %% Create it empty, and restrict its mode before it gets the secret.
    ok = file:write_file(Temporary, <<>>),
    ok = file:change_mode(Temporary, 8#600),
    ok = file:write_file(Temporary, Content, [sync]),
    ok = file:change_mode(Temporary, 8#400),
    ok = file:rename(Temporary, Path),
    {ok, Directory} = file:open(filename:dirname(Path), [read, raw, directory]),
    _ = file:sync(Directory),
    ok = file:close(Directory).

%% Sets an account's password, unless the account already has that password or does not exist.
%% It stores the hash, as provisioning does, because a credential validator may reject a generated password.
set_password(Account, Password) ->
    case {rabbit_auth_backend_internal:lookup_user(Account),
          rabbit_auth_backend_internal:user_login_authentication(Account, [{password, Password}])} of
        {{error, not_found}, _} -> ok;
        {_, {ok, _}} -> ok;
        _ -> ok = rabbit_auth_backend_internal:change_password_hash(Account, rabbit_password:hash(Password))
    end,
    null.

%% Returns [Name, Signature] for each global parameter whose value has a signature under the key Field.
signatures(Field) ->
    [[Name, Signature] || {Name, Value} <- rmqcluster_parameters:all(), {Key, Signature} <- pairs(Value),
        Key =:= Field, is_binary(Signature)].

%% Renewals has [Name, Old, New] for each parameter. Its signature is replaced only if it is still the old one.
renew_signatures(Field, Renewals) ->
    _ = [rmqcluster_parameters:set(Name, with(Field, New, Value))
        || [Name, Old, New] <- Renewals, Value <- [rmqcluster_parameters:value(Name)],
           lists:member({Field, Old}, pairs(Value))],
    null.

%% A value is either a list of pairs or a map, depending on how it was written.
pairs(Map) when is_map(Map) -> maps:to_list(Map);
pairs(List) when is_list(List) -> List;
pairs(_) -> [].

with(Key, New, Map) when is_map(Map) -> Map#{Key => New};
with(Key, New, Pairs) -> lists:keystore(Key, 1, Pairs, {Key, New}).
