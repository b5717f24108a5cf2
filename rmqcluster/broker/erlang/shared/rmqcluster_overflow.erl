%% Lifts a quorum queue's length limits while its settings change, for two reasons. Once it has refused a channel's
%% messages, it goes on doing so until it falls below 80 % of its limit under `reject-publish`; under `drop-head`, that
%% is never. And a policy reaches its queues in turn, so the dead letters of one could meet the old limit of the next.
-module(rmqcluster_overflow).
-export([refuses/1, lift_limits/1]).

%% Tells whether this quorum queue would refuse messages if it were full. Its policy comes before its argument.
refuses(Queue) ->
    Overflow = rabbit_queue_type_util:args_policy_lookup(<<"overflow">>, fun(Policy, _) -> Policy end, Queue),
    Overflow =:= <<"reject-publish">>.

%% Lifts the queue's limits until it is given its next settings. If none come, RabbitMQ's periodic check restores them.
lift_limits(Queue) ->
    rmqcluster_queue_records:has_length_limit(Queue) andalso rabbit_quorum_queue:policy_changed(without_limits(Queue)).

without_limits(Queue) ->
    Arguments = without([<<"x-max-length">>, <<"x-max-length-bytes">>], amqqueue:get_arguments(Queue)),
    Policy = unlimited(amqqueue:get_policy(Queue)),
    OperatorPolicy = unlimited(amqqueue:get_operator_policy(Queue)),
    amqqueue:set_operator_policy(amqqueue:set_policy(amqqueue:set_arguments(Queue, Arguments), Policy), OperatorPolicy).

unlimited(Policy) when is_list(Policy) ->
    Definition = rabbit_data_coercion:to_proplist(proplists:get_value(definition, Policy)),
    Unlimited = without([<<"max-length">>, <<"max-length-bytes">>], Definition),
    lists:keystore(definition, 1, Policy, {definition, Unlimited});
unlimited(None) ->
    None.

without(Keys, Fields) -> [Field || Field <- Fields, not lists:member(element(1, Field), Keys)].
