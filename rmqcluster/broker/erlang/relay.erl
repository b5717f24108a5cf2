%% Connects the socket whose descriptor is in RMQCLUSTER_RELAY to a new process on the node in RABBITMQ_NODENAME.
%% The first packet is the expression that this process evaluates, in which Relay is the pid to send binaries to.
%% Packets then pass both ways as {packet, Binary}, until either side ends. relay.py is the other end of the socket.
fun() ->
    Fail = fun(Format, Values) -> io:format(standard_error, Format, Values), halt(1) end,
    Node = list_to_atom(os:getenv("RABBITMQ_NODENAME")),
    net_kernel:connect_node(Node) =:= true
        orelse Fail("~s cannot be reached: it is down, or has another cookie", [Node]),
    Descriptor = list_to_integer(os:getenv("RMQCLUSTER_RELAY")),
    Port = open_port({fd, Descriptor, Descriptor}, [binary, {packet, 4}, eof]),
    Text = receive {Port, {data, First}} -> binary_to_list(First); {Port, eof} -> halt(0) end,
    {ok, Tokens, _} = erl_scan:string(Text),
    {ok, Expressions} = erl_parse:parse_exprs(Tokens),
    {Process, _} = spawn_monitor(Node, erl_eval, exprs, [Expressions, [{'Relay', self()}]]),
    Pass = fun Again() ->
        receive
            {packet, Outgoing} -> port_command(Port, Outgoing);
            {Port, {data, Incoming}} -> Process ! {packet, Incoming};
            {Port, eof} -> halt(0);
            {'DOWN', _, _, _, noconnection} -> Fail("the connection to ~s was lost", [Node]);
            {'DOWN', _, _, _, Reason} -> Fail("~0tP", [Reason, 30])
        end,
        Again()
    end,
    Pass()
end.
