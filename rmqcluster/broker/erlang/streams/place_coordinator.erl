%% Is the coordinator on all staying members, and led by one of them? If not, it takes one step towards that.
%% The pair comes from streams/find_coordinator.erl.
%% The coordinator's leader adds running members by itself, but some versions check only once a minute.
fun({Staying, Coordinator}) ->
    Name = rabbit_stream_coordinator,
    case Coordinator of
        none -> true;
        {ok, Members, {_, Leader} = Id} ->
            case {Staying -- [N || {_, N} <- Members], lists:member(Leader, Staying)} of
                {[], true} -> true;
                {[], false} -> catch ra:transfer_leadership(Id, {Name, hd(Staying)}), false;
                _ -> ra:cast_aux_command(Id, maybe_resize_coordinator_cluster), false end;
        _ -> false end
end.
