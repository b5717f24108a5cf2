%% Takes this broker out of the stream coordinator, and stops the RabbitMQ application. The argument is the result of
%% streams/find_coordinator.erl.
%% Both steps are in one expression, because the coordinator takes a member back as long as its application runs.
fun({_Staying, Coordinator}) ->
    Name = rabbit_stream_coordinator,
    _ = case Coordinator of
        none -> ok;
        {ok, _, Leader} ->
            case ra:remove_member(Leader, {Name, node()}, 10000) of
                {ok, _, _} -> catch ra:force_delete_server(coordination, {Name, node()});
                {error, not_member} -> ok end end,
    ok = rabbit:stop(),
    null
end.
