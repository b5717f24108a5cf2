%% Runs before RabbitMQ starts: loads the modules in Sources, and adds them to the application `rabbit`, which then runs
%% their boot step. CompileOn is compile_module.erl. If this fails, the broker boots without them.
fun(CompileOn, Sources) ->
    try
        Compiled = [CompileOn(node(), list_to_binary(Source), 60000) || Source <- Sources],
        ok = code:atomic_load([{Name, "", Code} || {Name, Code} <- Compiled]),
        %% rmqcluster_stale_evidence.erl loads it into the brokers that lack it.
        persistent_term:put(rmqcluster_stale_identity, proplists:get_value(rmqcluster_stale_identity, Compiled)),
        {ok, [{application, rabbit, Keys}]} = file:consult(code:where_is_file("rabbit.app")),
        Modules = proplists:get_value(modules, Keys) ++ proplists:get_keys(Compiled),
        ok = application:load({application, rabbit, lists:keystore(modules, 1, Keys, {modules, Modules})})
    catch _:Reason ->
        io:format(standard_error, "rmqcluster cannot look for replicas of deleted queues: ~0tP~n", [Reason, 14])
    end
end.
