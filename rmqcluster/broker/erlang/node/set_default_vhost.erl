%% Sets the default virtual host of all running members, until they restart.
fun(VHost) ->
    _ = [rpc:call(Node, application, set_env, [rabbit, default_vhost, VHost]) || Node <- [node() | nodes()]],
    null
end.
