%% Takes this broker out of the stream coordinator, and stops its application.
%% The pair comes from streams/find_coordinator.erl.
%% In one expression: the coordinator takes a member back as long as its application runs.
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
