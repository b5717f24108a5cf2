%% Makes this broker read its PEM files again for each new connection from now on. Open connections stay.
%% Distribution has a cache of its own, which exists only if it uses TLS.
fun() ->
    ok = ssl:clear_pem_cache(),
    _ = (catch gen_server:call(ssl_pem_cache_dist, {unconditionally_clear_pem_cache, self()})),
    true
end.
