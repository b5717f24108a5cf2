%% Adds a replica on Node to a quorum queue. Returns "" on success, and otherwise RabbitMQ's reason as text.
%% It needs RabbitMQ 3.13 or later.
fun(VHost, Name, Node) ->
    case catch rabbit_quorum_queue:add_member(VHost, Name, binary_to_existing_atom(Node, utf8), promotable, 30000) of
        ok -> <<>>;
        Refusal -> unicode:characters_to_binary(io_lib:format("~0tP", [Refusal, 20]))
    end
end.
