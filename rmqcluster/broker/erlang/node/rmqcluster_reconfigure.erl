%% Changes what a running broker would otherwise read only when it boots.
-module(rmqcluster_reconfigure).
-export([set_default_vhost/1, reload_certificates/0]).

%% Sets the default virtual host on all connected members. It lasts until a member restarts.
set_default_vhost(VHost) ->
    _ = [rpc:call(Node, application, set_env, [rabbit, default_vhost, VHost]) || Node <- [node() | nodes()]],
    null.

%% Makes this broker read its PEM files again for each new connection from now on. Open connections stay.
%% Distribution has a cache of its own, which exists only if it uses TLS.
reload_certificates() ->
    ok = ssl:clear_pem_cache(),
    _ = (catch gen_server:call(ssl_pem_cache_dist, {unconditionally_clear_pem_cache, self()})),
    true.
