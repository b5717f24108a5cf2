%% Postpones the expiry of a quorum queue. Declaring a classic queue does that, and so does a change of its policy. A
%% quorum queue counts only from the time at which its last consumer left, and then is deleted with its messages.
-module(rmqcluster_expiry).
-export([expires/1, postpone/1]).

answer_ms() -> 5000.

expires(Queue) ->
    lists:keymember(<<"x-expires">>, 1, amqqueue:get_arguments(Queue))
        orelse rabbit_policy:get(<<"expires">>, Queue) =/= undefined.

%% Subscribes for no message at all, so that the queue removes the consumer in the same step. A queue with a single
%% active consumer removes it only when its process ends, and its priority keeps it from displacing another meanwhile.
%% The caller does not wait for the queue's disks.
postpone(Queue) ->
    {RaName, Leader} = amqqueue:get_pid(Queue),
    Servers = [{RaName, Node} || Node <- [Leader | rmqcluster_queue_records:replica_nodes(Queue) -- [Leader]]],
    spawn(fun() ->
        Consumer = {<<"rmqcluster-expiry">>, self()},
        Command = rabbit_fifo:make_checkout(Consumer, {once, 0, simple_prefetch}, #{priority => -(1 bsl 63)}),
        ra:process_command(Servers, Command, answer_ms())
    end),
    ok.
