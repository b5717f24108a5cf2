%% Gives all these nodes another Erlang cookie, and returns the names of those for which that failed.
%% One broker switches all of them, so that killing the command cannot leave them with different cookies.
%% OnNodes is the fun in on_nodes.erl, and SwitchSource is the source of a fun that calls switch.erl.
fun(OnNodes, SwitchSource, Nodes, Cookie) ->
    [atom_to_binary(Node, utf8) || {Node, null} <- OnNodes(Nodes, SwitchSource, [Cookie], 30000)]
end.
