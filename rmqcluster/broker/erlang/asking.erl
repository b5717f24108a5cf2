%% Returns a function that calls Source on the given nodes, and maps those that answered to their answers.
fun(OnNodes, Source, Timeout) ->
    fun(Asked) ->
        maps:from_list([{Node, Answer} || {Node, Answer} <- OnNodes(Asked, Source, [], Timeout), Answer =/= null])
    end
end.
