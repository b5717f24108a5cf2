%% Gives a quorum queue a replica on a node, and returns "" or why that is refused. It needs RabbitMQ 3.13 or later.
fun(VHost, Name, Node) ->
    case catch rabbit_quorum_queue:add_member(VHost, Name, binary_to_existing_atom(Node, utf8), promotable, 30000) of
        ok -> <<>>;
        Refusal -> unicode:characters_to_binary(io_lib:format("~0tP", [Refusal, 20]))
    end
end.
