%% Returns what a login check needs to know about this broker: its configured AMQP listeners, the password hash and
%% running vhosts of each account in Names, and what may keep a client out. Fails unless the broker has booted.
fun(Names) ->
    ready = rabbit_boot_state:get(),
    %% Converts a configured listener to [Host, Port]. Host is empty if only a port is configured.
    Listener = fun
        (Port) when is_integer(Port) -> [<<>>, Port];
        (Address) ->
            Host = case element(1, Address) of
                Numbers when is_tuple(Numbers) -> inet:ntoa(Numbers);
                Text -> Text
            end,
            [iolist_to_binary(io_lib:format("~s", [Host])), element(2, Address)]
    end,
    Listeners = fun(Key) -> lists:map(Listener, application:get_env(rabbit, Key, [])) end,
    Account = fun(Name, User) ->
        Permitted = [proplists:get_value(vhost, Row) || Row <- rabbit_auth_backend_internal:list_user_permissions(Name)],
        #{hash => base64:encode(internal_user:get_password_hash(User)),
          vhosts => lists:filter(fun(VHost) -> rabbit_vhost_sup_sup:is_vhost_alive(VHost) end, Permitted)}
    end,
    TlsOptions = application:get_env(rabbit, ssl_options, []),

    #{amqp => Listeners(tcp_listeners), amqps => Listeners(ssl_listeners),
      accounts => maps:from_list([{Name, Account(Name, User)}
          || Name <- Names, {ok, User} <- [rabbit_auth_backend_internal:lookup_user(Name)]]),
      loopback_users => application:get_env(rabbit, loopback_users, []),
      demands_certificate => proplists:get_value(fail_if_no_peer_cert, TlsOptions) =:= true
          andalso proplists:get_value(verify, TlsOptions) =:= verify_peer,
      is_drained => rabbit_maintenance:is_being_drained_local_read(node())}
end.
