%% Gives these nodes another cookie, and returns those that did not take it.
%% One broker switches all of them, so that a command that is killed cannot leave them with different cookies.
fun(OnNodes, SwitchSource, Nodes, Cookie) ->
    [atom_to_binary(Node, utf8) || {Node, null} <- OnNodes(Nodes, SwitchSource, [Cookie], 30000)]
end.
