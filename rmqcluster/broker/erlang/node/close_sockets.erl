%% Closes all TCP sockets of this broker: its listeners, clients and peers, and its registration in epmd. The broker
%% stays suspended afterwards.
%% The caller's own connection is among the sockets, so it gets no answer.
%% This is no module, because the broker's disk hangs when it is needed, and loading one might then hang too.
fun() ->
    %% No module can be loaded once the code server is suspended, so only built-in functions follow.
    Close = fun() ->
        process_flag(priority, max),
        %% Suspend all other processes, or Erlang's supervisors would open the listeners again.
        [catch erlang:suspend_process(Pid, [asynchronous]) || Pid <- processes(), Pid =/= self()],
        receive after 100 -> ok end,
        Sockets = [Port || Port <- erlang:ports(), erlang:port_info(Port, name) =:= {name, "tcp_inet"}],
        [exit(Socket, kill) || Socket <- Sockets],
        %% Stay alive: the suspended processes would resume if this one ended.
        receive after infinity -> ok end
    end,
    spawn(Close),
    timer:sleep(infinity)
end.
