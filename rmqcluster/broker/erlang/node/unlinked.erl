%% Returns the nodes, including this one, that report having no link to the node Name. If this node has a link to it,
%% nobody is asked and the result is empty.
fun(Name) ->
    Node = binary_to_atom(Name, utf8),
    Asked = [Other || not lists:member(Node, nodes()), Other <- [node() | nodes()]],
    Replies = lists:zip(Asked, erpc:multicall(Asked, erlang, nodes, [], 1000)),
    [atom_to_binary(Other, utf8) || {Other, {ok, Linked}} <- Replies, not lists:member(Node, Linked)]
end.
