%% Passes a request to apply definitions from a command to the lease holder. The request is JSON in base64.
%% It holds the file's secrets, so it is kept only in the brokers' memory, where no export, listing or disk shows it.
-module(rmqcluster_handover).
-export([hand_over/1, take_over/0]).

key() -> 'rmqcluster_request'.

%% Leaves the request with every connected broker.
hand_over(Request) ->
    on_all(put, [key(), Request]),
    null.

%% Returns the request, or JSON's null in base64, and erases it on every connected broker.
take_over() ->
    Request = persistent_term:get(key(), base64:encode(<<"null">>)),
    on_all(erase, [key()]),
    Request.

on_all(Function, Arguments) -> erpc:multicall([node() | nodes()], persistent_term, Function, Arguments, 5000).
