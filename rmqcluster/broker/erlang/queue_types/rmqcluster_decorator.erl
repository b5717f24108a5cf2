%% Follows what happens to untyped queues (shared/rmqcluster_untyped.erl) outside their clients' channels. It is a queue
%% decorator, for RabbitMQ 4.3 and later.
-module(rmqcluster_decorator).
-behaviour(rabbit_queue_decorator).
-export([active_for/1, startup/1, shutdown/1, policy_changed/2, consumer_state_changed/3]).

%% RabbitMQ asks this with the record that the queue is about to get, so it is the only call before a policy takes
%% effect. The answer is stored with the queue.
active_for(Queue) ->
    try
        rmqcluster_untyped:is_marked(Queue) andalso begin
            [prepare(Stored, Queue) || {ok, Stored} <- [rabbit_amqqueue:lookup(amqqueue:get_name(Queue))],
                                       policies(Stored) =/= policies(Queue)],
            rmqcluster_expiry:expires(Queue)
        end
    catch _:Reason ->
        logger:warning("rmqcluster cannot prepare a queue for its policy: ~0tP", [Reason, 14]),
        false
    end.

policies(Queue) -> {amqqueue:get_policy(Queue), amqqueue:get_operator_policy(Queue)}.

%% A classic queue's time starts when a policy gives it `expires`. A quorum queue's may have run out long before.
prepare(Stored, Next) ->
    lists:member(rabbit_policy:get(<<"expires">>, Next), [undefined, rabbit_policy:get(<<"expires">>, Stored)])
        orelse rmqcluster_expiry:postpone_now(Stored),
    overflow_settings(Stored) =:= overflow_settings(Next) orelse rmqcluster_overflow:lift_limits(Stored),
    rmqcluster_dead_letters:withdraw_for(Next).

overflow_settings(Queue) ->
    [rabbit_policy:get(Key, Queue) || Key <- [<<"overflow">>, <<"max-length">>, <<"max-length-bytes">>]].

%% The queue has a new leader. Without one, it could neither be used nor dead-letter its messages.
startup(Queue) -> rmqcluster_expiry:postpone(Queue).

shutdown(_) -> ok.

policy_changed(_, _) -> ok.

consumer_state_changed(_, _, _) -> ok.
