%% Holds the start of a new writer until the other replicas have elected another one. Returns its node.
%% Any node may be chosen, so each supervisor is watched until the first of them is asked for a writer.
fun(Stream) ->
    Test = self(),
    Supervisors = [{osiris_server_sup, Node} || Node <- rabbit_nodes:list_running()],
    Hold = fun
        (_, {in, {'$gen_call', _, {start_child, #{start := {osiris_writer, _, _}}}}}, _) ->
            Test ! {held, self()},
            receive release -> done after 30000 -> done end;
        (State, _, _) -> State
    end,
    [ok = sys:install(Supervisor, {hold, Hold, watching}) || Supervisor <- Supervisors],
    Requester = spawn(rabbit_stream_coordinator, restart_stream, [Stream]),
    Held = receive {held, Pid} -> Pid after 30000 -> error(no_writer_starts) end,
    exit(Requester, kill),
    [ok = sys:remove(Supervisor, hold) || {_, Node} = Supervisor <- Supervisors, Node =/= node(Held)],

    {ok, _} = rabbit_stream_coordinator:restart_stream(Stream),
    Held ! release,
    node(Held)
end.
