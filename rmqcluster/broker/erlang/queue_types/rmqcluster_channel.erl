%% Lets the interceptor act once the channel has handled the current method, and before it handles anything else.
%% RabbitMQ calls an interceptor only before a method. But a channel takes a system message ahead of all others.
-module(rmqcluster_channel).
-export([afterwards/1, change_afterwards/1]).

%% Has this channel call Act. It does so even if it has refused the method.
afterwards(Act) -> change_afterwards(fun(Channel) -> Act(), Channel end).

%% Has this channel replace its state, the record `ch`, with what Change makes of it. A failure changes nothing.
change_afterwards(Change) ->
    Nobody = {make_ref(), none},  % The channel would crash on the answer.
    self() ! {system, Nobody, {replace_state, fun(Server) -> changed(Server, Change) end}},
    ok.

changed(Server, Change) ->
    try
        {gs2_state, ch} = {element(1, Server), element(1, element(4, Server))},
        setelement(4, Server, Change(element(4, Server)))
    catch _:Reason ->
        logger:warning("rmqcluster cannot follow up a client's method: ~0tP", [Reason, 14]),
        Server
    end.
