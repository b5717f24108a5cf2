%% Lets a policy and its corrections (shared/rmqcluster_corrections.erl) reach the queues in one step. If the policy came
%% first, a full queue could drop its oldest messages at once, where a classic one would keep them.
%%
%% RabbitMQ stores a policy, and then has the handler of its kind of parameter apply all policies. This module takes the
%% place of that handler, and calls it once the corrections are stored too.
-module(rmqcluster_policy_changes).
-behaviour(rabbit_runtime_parameter).
-export([validate/5, notify/5, notify_clear/4]).

validate(VHost, Component, Name, Value, User) -> rabbit_policy:validate(VHost, Component, Name, Value, User).

notify(VHost, Component, Name, Value, User) ->
    with_corrections(VHost, Name, fun() -> rabbit_policy:notify(VHost, Component, Name, Value, User) end).

notify_clear(VHost, Component, Name, User) ->
    with_corrections(VHost, Name, fun() -> rabbit_policy:notify_clear(VHost, Component, Name, User) end).

with_corrections(VHost, Name, Apply) ->
    case {get(rmqcluster_policy_changes), rmqcluster_untyped:is_derived([{name, Name}])} of
        {correcting, _} -> ok;
        {undefined, true} -> Apply();
        {undefined, false} ->
            put(rmqcluster_policy_changes, correcting),
            _ = (catch rmqcluster_corrections:renew(VHost)),
            erase(rmqcluster_policy_changes),
            Apply()
    end.
