%% Takes a sample of the workload with Module, which is this release's rmqcluster_meter_sample. Returns null if one of
%% Nodes has not loaded that module, so that the caller loads the meter first.
fun(Module, Nodes, Options) ->
    Loaded = erpc:multicall(Nodes, erlang, module_loaded, [Module], 1000),
    case lists:member({ok, false}, Loaded) of
        false -> Module:take(Options); true -> null end
end.
