%% Returns a function that takes a list of nodes, runs the fun in the text Source on each, and maps those that answered
%% to their answers. OnNodes is on_nodes.erl.
fun(OnNodes, Source, Timeout) ->
    fun(Asked) ->
        maps:from_list([{Node, Answer} || {Node, Answer} <- OnNodes(Asked, Source, [], Timeout), Answer =/= null])
    end
end.
