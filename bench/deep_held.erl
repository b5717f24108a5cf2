%% Returns how many messages this broker's own replica of a quorum queue or stream holds, or null if that is unknown.
%% A replica of a quorum queue counts only once it votes.
fun(Name) ->
    try
        {ok, Queue} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"app1">>, queue, Name)),
        case amqqueue:get_pid(Queue) of
            {RaName, _} ->
                #{membership := voter} = ra:key_metrics({RaName, node()}),
                {ok, #{machine := #{num_messages := Count}}, _} = ra:member_overview({RaName, node()}),
                Count;
            _ ->
                #{offset := Last} = osiris_counters:overview({osiris_replica, amqqueue:get_name(Queue)}),
                Last + 1
        end
    catch _:_ -> null
    end
end.
