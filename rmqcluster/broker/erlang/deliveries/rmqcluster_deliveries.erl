%% Lifts RabbitMQ's default delivery limit wherever nobody has chosen a limit. rmqcluster_deliveries_plan.erl decides
%% which policies that takes; this process watches the vhosts and their policies, and sets them. It also renews the
%% policies of shared/rmqcluster_corrections.erl.
%%
%% It runs inside the broker because a failing consumer uses up 20 deliveries within a second, and because a copy of a
%% policy has to follow every change of that policy at once. It runs on the broker of the latest lease holder, and goes
%% on while there is none. It stores nothing but the policies, so it may be interrupted anywhere.
-module(rmqcluster_deliveries).
-export([renew/1]).

%% Starts the process here, stops it elsewhere, and has it check every vhost. Prefix begins the names of its
%% operator policies.
renew(Prefix) ->
    Watcher = case whereis(rmqcluster_deliveries) of
        undefined -> spawn(fun() -> start(Prefix) end);
        Running -> Running
    end,
    Watcher ! renew,
    _ = [erlang:send({rmqcluster_deliveries, Node}, stop, [nosuspend, noconnect]) || Node <- nodes()],
    ok.

start(Prefix) ->
    true = group_leader(whereis(init), self()),
    case catch register(rmqcluster_deliveries, self()) of
        true -> watch(Prefix, #{}, all, 0);
        _ -> ok
    end.

%% Checked maps each vhost to the {Policies, OperatorPolicies} with which it was last checked. A change of ours is a
%% change too, so every write is followed by another check. Due is `all` or `changed`.
watch(Prefix, Checked, Due, Pause) ->
    receive
        stop -> ok;
        renew -> watch(Prefix, Checked, all, 0);
        _ -> watch(Prefix, Checked, Due, Pause)
    after Pause ->
        {Microseconds, Now} = timer:tc(fun() -> try policies() catch _:_ -> #{} end end),
        _ = [check(Prefix, VHost) || {VHost, Policies} <- maps:to_list(Now),
                                     Due =:= all orelse maps:find(VHost, Checked) =/= {ok, Policies}],
        %% With very many vhosts, looking takes no more than a fiftieth of the time.
        watch(Prefix, Now, changed, max(100, min(5000, Microseconds div 20)))
    end.

policies() ->
    true = rabbit:is_running(),
    {Policies, OperatorPolicies} = {by_vhost(rabbit_policy:list()), by_vhost(rabbit_policy:list_op())},
    maps:from_list([{VHost, {maps:get(VHost, Policies, []), maps:get(VHost, OperatorPolicies, [])}}
                    || VHost <- rabbit_vhost:list_names()]).

by_vhost(Policies) ->
    lists:foldl(fun(Policy, ByVHost) ->
        maps:update_with(proplists:get_value(vhost, Policy), fun(Others) -> [Policy | Others] end, [Policy], ByVHost)
    end, #{}, Policies).

%% Brings one vhost up to date. After a failure, the next `renew` tries again.
check(Prefix, VHost) ->
    rmqcluster_corrections:renew(VHost),
    element(1, string:to_integer(rabbit_misc:version())) >= 4 andalso lift_limit(Prefix, VHost).

lift_limit(Prefix, VHost) ->
    try
        IsOurs = fun(Policy) -> is_ours(Prefix, proplists:get_value(name, Policy)) end,
        {Ours, Others} = lists:partition(IsOurs, rabbit_policy:list_op(VHost)),
        Sources = [Policy || Policy <- Others, fits_quorum_queues(Policy)],
        Queues = fun() -> [facts(Prefix, Q, Sources) || Q <- rmqcluster_queue_records:up(VHost),
                                                        amqqueue:get_type(Q) =:= rabbit_quorum_queue] end,
        {Wanted, Spared} = rmqcluster_deliveries_plan:wanted(Prefix, rmqcluster_derived:as_maps(Sources), Queues),
        case rmqcluster_derived:steps(rmqcluster_derived:as_maps(Ours), Wanted) of
            [] -> [rmqcluster_derived:take(operator_policy, VHost, {set, Policy})
                   || Policy <- lists:sublist(Wanted, 1), has_missed_a_policy(VHost)];
            Steps ->
                _ = [rmqcluster_derived:take(operator_policy, VHost, Step) || Step <- Steps],
                Spared =:= [] orelse logger:warning(
                    "rmqcluster: in vhost '~ts', the delivery limit of these queues is left as it is, because they "
                    "dead-letter at RabbitMQ's default, have none, or match operator policies of equal priority: ~ts",
                    [VHost, lists:join(", ", Spared)])
        end
    catch Class:Reason ->
        rabbit_vhost:exists(VHost) andalso logger:warning(
            "rmqcluster: the delivery limit in vhost '~ts' is not lifted yet: ~0tP", [VHost, {Class, Reason}, 20])
    end.

is_ours(Prefix, Name) -> is_binary(Name) andalso binary:longest_common_prefix([Prefix, Name]) =:= byte_size(Prefix).

%% RabbitMQ ignores the whole of a policy that has a key which the queue's type does not support.
fits_quorum_queues(Policy) ->
    #{unsupported_policies := Unsupported} = rabbit_quorum_queue:capabilities(),
    [#{scope := Scope, definition := Definition}] = rmqcluster_derived:as_maps([Policy]),
    lists:member(Scope, [undefined, <<"all">>, <<"queues">>, <<"quorum_queues">>])
        andalso maps:with(Unsupported, Definition) =:= #{}.

facts(Prefix, Q, Sources) ->
    Exchange = rmqcluster_queue_records:setting(<<"dead-letter-exchange">>, Q),
    #{name => element(4, amqqueue:get_name(Q)),
      sources => rmqcluster_derived:as_maps(rabbit_policy:match_all(Q, Sources)),
      has_copy => is_ours(Prefix, rabbit_policy:name_op(Q)),
      limit => rmqcluster_queue_records:setting(<<"delivery-limit">>, Q),
      dead_letters => dead_letters(amqqueue:get_vhost(Q), Exchange)}.

%% An exchange that is missing, or that has no binding, drops dead letters.
dead_letters(_, undefined) -> false;
dead_letters(_, <<>>) -> true;
dead_letters(VHost, Exchange) -> rabbit_binding:list_for_source(rabbit_misc:r(VHost, exchange, Exchange)) =/= [].

%% RabbitMQ stores the matching policies with each queue. A queue that is declared while we set a policy, or whose
%% policy someone changes at that moment, may be left with old ones. Setting any policy again corrects that.
has_missed_a_policy(VHost) ->
    Policies = rabbit_policy:list(VHost),
    OperatorPolicies = rabbit_policy:list_op(VHost),
    IsStale = fun(Q, Stored, All) ->
        case rabbit_policy:match_all(Q, All) of
            [] -> Stored =/= undefined;
            [Best | _] = Matching -> not lists:member(Stored, Matching)
                orelse proplists:get_value(priority, Stored) < proplists:get_value(priority, Best)
        end
    end,
    lists:any(fun(Q) -> IsStale(Q, amqqueue:get_policy(Q), Policies)
                            orelse IsStale(Q, amqqueue:get_operator_policy(Q), OperatorPolicies) end,
              rmqcluster_queue_records:up(VHost)).
