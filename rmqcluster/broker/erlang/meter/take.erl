%% Takes a sample of the workload. Returns null if one of Nodes lacks the meter, so that the caller loads it first.
fun(Nodes, Options) ->
    Loaded = erpc:multicall(Nodes, erlang, module_loaded, [rmqcluster_meter_sample], 1000),
    case lists:member({ok, false}, Loaded) of
        false -> rmqcluster_meter_sample:take(Options); true -> null end
end.
