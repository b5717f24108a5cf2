%% Closes all TCP sockets of this broker: listeners, clients, peers, and its registration in epmd.
%% The caller's own connection is among them, so it gets no answer.
fun() ->
    Close = fun() ->
        process_flag(priority, max),
        [exit(Port, kill) || Port <- erlang:ports(), erlang:port_info(Port, name) =:= {name, "tcp_inet"}]
    end,
    Repeat = fun Again() -> Close(), timer:sleep(10), Again() end,
    %% Erlang's supervisors open listeners again, so this goes on until the process is killed.
    spawn(Repeat),
    timer:sleep(infinity)
end.
