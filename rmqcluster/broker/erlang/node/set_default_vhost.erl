%% Sets the default virtual host on all connected members. It lasts until a member restarts.
fun(VHost) ->
    _ = [rpc:call(Node, application, set_env, [rabbit, default_vhost, VHost]) || Node <- [node() | nodes()]],
    null
end.
