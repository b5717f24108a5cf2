%% Asks the stream coordinator's leader to hand over to one of these nodes, and returns whether it agreed.
%% This repairs lost actions (see lost_actions.erl), because a new leader repeats every action that is still open.
%% An heir is a server that could lead next. It has to follow the same leader, and its `aux` lists its running actions.
fun(HeirNames) ->
    Servers = [{rabbit_stream_coordinator, binary_to_existing_atom(Name, utf8)} || Name <- HeirNames],
    {ok, _, Leader} = ra:members(Servers, 1000),
    %% Tells whether a server may take over. One that still runs actions from an earlier term crashes when it leads
    %% again (in `fail_active_actions`).
    IsFit = fun({_, Node} = Server) ->
        {ok, #{leader_id := Leader, aux := Aux}, _} = ra:member_overview(Server, 1000),
        not lists:any(fun(Pid) -> erpc:call(Node, erlang, is_process_alive, [Pid], 1000) end, maps:keys(element(2, Aux)))
    end,
    %% Choose at random, so that one heir that cannot win does not use up every try.
    case lists:sort([{rand:uniform(), Server} || Server <- Servers -- [Leader], (catch IsFit(Server)) =:= true]) of
        [] -> false;
        [{_, Heir} | _] -> ra:transfer_leadership(Leader, Heir) =:= ok
    end
end.
