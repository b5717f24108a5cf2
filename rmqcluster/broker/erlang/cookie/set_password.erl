%% Sets an account's password, unless the account already has that password or does not exist.
%% It stores the hash, as provisioning does, because a credential validator may reject a generated password.
fun(User, Password) ->
    ok = case {rabbit_auth_backend_internal:lookup_user(User),
               rabbit_auth_backend_internal:user_login_authentication(User, [{password, Password}])} of
        {{error, not_found}, _} -> ok; {_, {ok, _}} -> ok;
        _ -> rabbit_auth_backend_internal:change_password_hash(User, rabbit_password:hash(Password)) end,
    null
end.
