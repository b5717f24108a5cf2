%% Asks the brokers whether they have lost a member. A failover waits for this, so the module needs no other.
-module(rmqcluster_unlinked).
-export([from/1]).

answer_ms() -> 1000.

%% Returns the nodes, including this one, that report having no link to the node Name. If this node has a link to it,
%% nobody is asked and the result is empty.
from(Name) ->
    Node = binary_to_atom(Name),
    Asked = [Other || not lists:member(Node, nodes()), Other <- [node() | nodes()]],
    Replies = lists:zip(Asked, erpc:multicall(Asked, erlang, nodes, [], answer_ms())),
    [Other || {Other, {ok, Linked}} <- Replies, not lists:member(Node, Linked)].
