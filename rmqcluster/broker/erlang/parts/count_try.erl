%% Records on this broker that a repair of the parts with these labels is being tried, and keeps that for Seconds.
%% down_parts.erl reports the tries, so that they can be limited whichever member holds the lease.
fun(Kind, Labels, Seconds) ->
    Now = erlang:monotonic_time(second),
    Earlier = [Try || {_, _, _, Until} = Try <- application:get_env(rmqcluster, repair_tries, []), Until > Now],
    application:set_env(rmqcluster, repair_tries, [{Kind, Label, Now, Now + Seconds} || Label <- Labels] ++ Earlier)
end.
