%% Tells whether the stream coordinator has a server on each staying member, and is led by one of them. If not, it takes
%% one step towards that, so call it until it returns true. The argument is the result of find_coordinator.erl.
%% The coordinator's leader adds running members by itself, but some versions check only once a minute, so it is
%% prompted.
fun({Staying, Coordinator}) ->
    Name = rabbit_stream_coordinator,
    case Coordinator of
        none -> true;
        {ok, Members, {_, Leader} = LeaderServer} ->
            case {Staying -- [Node || {_, Node} <- Members], lists:member(Leader, Staying)} of
                {[], true} -> true;
                {[], false} -> catch ra:transfer_leadership(LeaderServer, {Name, hd(Staying)}), false;
                _ -> ra:cast_aux_command(LeaderServer, maybe_resize_coordinator_cluster), false end;
        _ -> false end
end.
