%% Lists the nodes that say that they have no link to the named one. It asks nobody while this node has a link.
fun(Name) ->
    Node = binary_to_atom(Name, utf8),
    Asked = [Other || not lists:member(Node, nodes()), Other <- [node() | nodes()]],
    Replies = lists:zip(Asked, erpc:multicall(Asked, erlang, nodes, [], 1000)),
    [atom_to_binary(Other, utf8) || {Other, {ok, Linked}} <- Replies, not lists:member(Node, Linked)]
end.
