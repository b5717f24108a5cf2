%% Runs before RabbitMQ starts: calls Load, and adds the modules Names to the application `rabbit`, which then runs
%% their boot steps. If this fails, the broker boots without them.
fun(Load, Names) ->
    try
        Load(),
        {ok, [{application, rabbit, Keys}]} = file:consult(code:where_is_file("rabbit.app")),
        Modules = proplists:get_value(modules, Keys) ++ Names,
        ok = application:load({application, rabbit, lists:keystore(modules, 1, Keys, {modules, Modules})})
    catch _:Reason ->
        io:format(standard_error, "rmqcluster cannot look for replicas of deleted queues: ~0tP~n", [Reason, 14])
    end
end.
