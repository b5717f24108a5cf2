%% Loads and starts the janitor, or tells a running one its settings. Returns its notes.
%% Sources is a function, so that they are decoded only when they are needed.
fun(CompileOn, Sources, RemovesUnreachable, SilenceMs) ->
    erlang:module_loaded(rmqcluster_janitor) orelse (ok = code:atomic_load(
        [{Name, "", Code} || Source <- Sources(), {Name, Code} <- [CompileOn(node(), Source, 20000)]])),
    ok = rmqcluster_janitor:ensure(RemovesUnreachable, SilenceMs),
    rmqcluster_janitor:notes()
end.
