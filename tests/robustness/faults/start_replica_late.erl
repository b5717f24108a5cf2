%% Holds the start of a replica on another node until the stream has elected a new writer. Returns that node.
%% Run it on the coordinator's leader. The process there that starts a replica calls the supervisor, and then the new
%% replica. It is held with the second answer unread.
fun(Stream) ->
    #{name := Name} = amqqueue:get_type_state(Stream),
    {ok, Members} = rabbit_stream_coordinator:members(Name),
    [Replica | _] = [Pid || {Pid, replica} <- maps:values(Members), node(Pid) =/= node()],
    Supervisor = erpc:call(node(Replica), erlang, whereis, [osiris_server_sup]),
    CallerOf = fun Look(Server, Tries) when Tries > 0 ->
        timer:sleep(100),
        {messages, Waiting} = erpc:call(node(Server), erlang, process_info, [Server, messages]),
        case [Caller || {'$gen_call', {Caller, _}, _} <- Waiting, node(Caller) =:= node()] of
            [First | _] -> First;
            [] -> Look(Server, Tries - 1)
        end
    end,

    sys:suspend(Supervisor),
    exit(Replica, kill),
    Starter = CallerOf(Supervisor, 100),
    erlang:suspend_process(Starter),
    sys:resume(Supervisor),

    {Name, NewReplica, _, _} = lists:keyfind(Name, 1, supervisor:which_children(Supervisor)),
    sys:suspend(NewReplica),
    erlang:resume_process(Starter),
    Starter = CallerOf(NewReplica, 100),
    erlang:suspend_process(Starter),
    sys:resume(NewReplica),
    sys:get_state(NewReplica),

    {ok, _} = rabbit_stream_coordinator:restart_stream(Stream),
    erlang:resume_process(Starter),
    node(Replica)
end.
