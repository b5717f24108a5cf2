%% Takes a sample, or returns null if one of Nodes lacks Module, which is this release's rmqcluster_meter_sample.
fun(Module, Nodes, Options) ->
    Loaded = erpc:multicall(Nodes, erlang, module_loaded, [Module], 1000),
    case lists:member({ok, false}, Loaded) of
        false -> Module:take(Options); true -> null end
end.
