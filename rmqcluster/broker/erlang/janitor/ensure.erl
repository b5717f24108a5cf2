%% Compiles, loads and starts the janitor in this broker, or passes the settings to one that already runs. Returns its
%% notes. rmqcluster_janitor.erl says what it does, and CompileOn is compile_module.erl.
%% Sources is a function that returns the modules' texts, so that they are decoded only if they are needed.
fun(CompileOn, Sources, RemovesQueues, RemovesUnreachable, SilenceMs) ->
    erlang:module_loaded(rmqcluster_janitor) orelse (ok = code:atomic_load(
        [{Name, "", Code} || Source <- Sources(), {Name, Code} <- [CompileOn(node(), Source, 20000)]])),
    ok = rmqcluster_janitor:ensure(RemovesQueues, RemovesUnreachable, SilenceMs),
    rmqcluster_janitor:notes()
end.
