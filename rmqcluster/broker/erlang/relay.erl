%% Connects the socket whose descriptor is in RMQCLUSTER_RELAY to a new process on each of some nodes.
%% A packet begins with its node's name, as a short string. The first for a node is the expression that its process
%% evaluates, in which Relay is the pid to send binaries to. Packets then pass both ways as {packet, Binary}. On the way
%% out, a byte follows the name: 0 before a packet, or 1 before the reason why that process has ended.
%% relay.py is the other end of the socket.
fun() ->
    Descriptor = list_to_integer(os:getenv("RMQCLUSTER_RELAY")),
    process_flag(trap_exit, true),
    Port = open_port({fd, Descriptor, Descriptor}, [binary, {packet, 4}, eof]),
    %% Each node has a process here, so that a frozen one holds up no other.
    Serve = fun(Name, Text) ->
        Send = fun(Kind, Data) -> port_command(Port, [byte_size(Name), Name, Kind, Data]) end,
        Fail = fun(Format, Values) ->
            Send(1, unicode:characters_to_binary(io_lib:format(Format, Values))),
            exit(normal)
        end,
        Node = binary_to_atom(Name),
        net_kernel:connect_node(Node) =:= true
            orelse Fail("~s cannot be reached: it is down, or has another cookie", [Node]),
        {ok, Tokens, _} = erl_scan:string(binary_to_list(Text)),
        {ok, Expressions} = erl_parse:parse_exprs(Tokens),
        {Process, _} = spawn_monitor(Node, erl_eval, exprs, [Expressions, [{'Relay', self()}]]),
        Pass = fun Again() ->
            receive
                {packet, Outgoing} -> Send(0, Outgoing);
                {incoming, Incoming} -> Process ! {packet, Incoming};
                {'DOWN', _, _, _, noconnection} -> Fail("the connection to ~s was lost", [Node]);
                {'DOWN', _, _, _, Reason} -> Fail("~0tP", [Reason, 30])
            end,
            Again()
        end,
        Pass()
    end,
    Route = fun Next(Servers) ->
        receive
            {Port, {data, Addressed}} ->
                <<Size, To:Size/binary, Packet/binary>> = Addressed,
                case Servers of
                    #{To := Server} -> Server ! {incoming, Packet}, Next(Servers);
                    _ -> Next(Servers#{To => spawn(fun() -> Serve(To, Packet) end)})
                end;
            %% A socket that is closed with packets unread ends the port instead. Flushing it would never finish.
            {'EXIT', Port, _} -> halt(0, [{flush, false}]);
            {Port, eof} -> halt(0, [{flush, false}])
        end
    end,
    Route(#{})
end.
