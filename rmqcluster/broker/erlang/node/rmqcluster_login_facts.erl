%% Reads what a login check needs to know about this broker.
-module(rmqcluster_login_facts).
-export([read/1]).

%% Returns the configured AMQP listeners, the password hash and running vhosts of each account in Names, and what may
%% keep a client out. Fails unless the broker has booted.
read(Names) ->
    ready = rabbit_boot_state:get(),
    TlsOptions = application:get_env(rabbit, ssl_options, []),
    #{amqp => listeners(tcp_listeners), amqps => listeners(ssl_listeners),
      accounts => maps:from_list([{Name, account(Name, User)}
          || Name <- Names, {ok, User} <- [rabbit_auth_backend_internal:lookup_user(Name)]]),
      loopback_users => application:get_env(rabbit, loopback_users, []),
      demands_certificate => proplists:get_value(fail_if_no_peer_cert, TlsOptions) =:= true
          andalso proplists:get_value(verify, TlsOptions) =:= verify_peer,
      is_drained => rabbit_maintenance:is_being_drained_local_read(node())}.

listeners(Key) -> lists:map(fun listener/1, application:get_env(rabbit, Key, [])).

%% Converts a configured listener to [Host, Port]. Host is empty if only a port is configured.
listener(Port) when is_integer(Port) -> [<<>>, Port];
listener(Address) -> [iolist_to_binary(io_lib:format("~s", [host(element(1, Address))])), element(2, Address)].

host(Numbers) when is_tuple(Numbers) -> inet:ntoa(Numbers);
host(Text) -> Text.

account(Name, User) ->
    Permitted = [proplists:get_value(vhost, Row) || Row <- rabbit_auth_backend_internal:list_user_permissions(Name)],
    #{hash => base64:encode(internal_user:get_password_hash(User)),
      vhosts => lists:filter(fun rabbit_vhost_sup_sup:is_vhost_alive/1, Permitted)}.
