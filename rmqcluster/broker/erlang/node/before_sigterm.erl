%% Makes this broker call Prepare when it gets SIGTERM, before it begins to shut down. The broker does that itself,
%% because the kernel also sends it the signal if its supervisor is killed. A second call changes nothing.
fun(Prepare, TimeoutMs) ->
    %% Unlike an event handler, a debug function needs no compiled module. It sees each signal before the handlers do.
    OnEvent = fun
        (State, {in, {notify, sigterm}}, _Server) ->
            {_, Monitor} = spawn_monitor(Prepare),
            receive {'DOWN', Monitor, _, _, _} -> State after TimeoutMs -> State end;
        (State, _Event, _Server) -> State
    end,
    ok = sys:install(erl_signal_server, {rmqcluster, OnEvent, none})
end.
