%% Remembers on this broker, for so many seconds, that a repair of these things begins.
fun(Kind, Labels, Seconds) ->
    Now = erlang:monotonic_time(second),
    Earlier = [Try || {_, _, _, Until} = Try <- application:get_env(rmqcluster, repair_tries, []), Until > Now],
    application:set_env(rmqcluster, repair_tries, [{Kind, Label, Now, Now + Seconds} || Label <- Labels] ++ Earlier)
end.
