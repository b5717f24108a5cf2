%% The queues of a conversion. The journal, a global parameter, lists what is wanted. How far a queue has come is never
%% stored: it shows in the queue and its helper. So every step can be repeated.
-module(rmqcluster_queues).
-export([journal/0, save/1, entries/1, wave/1, queue/1, helper/1, arguments/1, replace/1, repair/1, retire_helper/1]).
-export([is_away/1, lookup/1, exists/1, is_old/1, setting/2, declare/2, state/1, settled_count/1, counts/1]).
-import(rmqcluster_tools, [await/3, catch_up/0, user/0]).

%% The journal

journal() ->
    case rabbit_runtime_parameters:value_global(rmqcluster_conversion) of
        not_found -> #{<<"queues">> => [], <<"defaults">> => []};
        Journal -> rabbit_data_coercion:to_map(Journal)  % an import makes a list of it
    end.

save(#{<<"queues">> := [], <<"defaults">> := []}) ->
    _ = rabbit_runtime_parameters:clear_global(rmqcluster_conversion, user());
save(Journal) ->
    ok = rabbit_runtime_parameters:set_global(rmqcluster_conversion, Journal, user()),
    Journal = journal().

entries(VHost) ->
    [Entry || #{<<"vhost">> := In} = Entry <- rmqcluster_mandate:agreed(<<"queues">>, journal()), In =:= VHost].
wave(#{<<"vhost">> := VHost, <<"names">> := Names}) ->
    [Entry || #{<<"name">> := Name} = Entry <- entries(VHost), lists:member(Name, Names)].
queue(#{<<"vhost">> := VHost, <<"name">> := Name}) -> rabbit_misc:r(VHost, queue, Name).
helper(#{<<"vhost">> := VHost, <<"helper">> := Name}) -> rabbit_misc:r(VHost, queue, Name).
arguments(Entry) -> rmqcluster_arguments:table(Entry).

%% The swap

%% Meanwhile the helper has the bindings. So they outlive a crash, their auto-delete exchanges stay, and what an
%% exchange routes while the queue is absent is kept.
replace(Entry) ->
    [Old] = lookup(queue(Entry)),
    try
        copy_bindings(queue(Entry), helper(Entry)),
        IsClassic = amqqueue:get_type(Old) =:= rabbit_classic_queue,  % only those check for themselves
        case settled_count(queue(Entry)) =:= 0 andalso rabbit_amqqueue:delete(Old, IsClassic, IsClassic, user()) of
            {ok, _} -> await(fun() -> not is_old(Entry) end, "~ts is not deleted", [rabbit_misc:rs(queue(Entry))]);
            _ -> kept
        end
    after
        repair(Entry)
    end.

%% The second half of a swap, or the undoing of its first. If the member that swaps dies, the others run this.
repair(Entry) ->
    catch_up(),
    exists(queue(Entry)) orelse declare(queue(Entry), arguments(Entry)),
    [ok = rabbit_binding:remove(Binding, user()) || Binding <- copy_bindings(helper(Entry), queue(Entry))],
    [start_replicas(Q) || Q <- lookup(queue(Entry)) ++ lookup(helper(Entry))].

%% The mover's own bindings stay where they are.
copy_bindings(From, To) ->
    Bindings = [Binding || {binding, {resource, _, _, Source}, _, _, _} = Binding
        <- rabbit_binding:list_for_destination(From), is_users(Source)],
    rmqcluster_bindings:hand_over(Bindings, To),
    Bindings.

is_users(<<>>) -> false;
is_users(<<"rmqcluster.mover.", _/binary>>) -> false;
is_users(_) -> true.

%% A member that dies while it declares or deletes a quorum queue leaves a record without processes, or processes that
%% wait for their first election.
start_replicas(Q) ->
    Call = fun(Node, Module, Function, Arguments) -> erpc:call(Node, Module, Function, Arguments, 20000) end,
    Servers = [{Name, Node} || {Name, _} <- [amqqueue:get_pid(Q)], Node <- replicas(Q),
        lists:member(Node, [node() | nodes()]), Call(Node, rabbit, is_running, [])],
    [Call(Node, rabbit_quorum_queue, recover, [amqqueue:get_vhost(Q), [Q]])
        || {Name, Node} <- Servers, Call(Node, erlang, whereis, [Name]) =:= undefined],
    IsFollower = fun({Name, Node}) ->
        [follower] =:= [element(2, Row) || Row <- Call(Node, ets, lookup, [ra_state, Name])]
    end,
    Servers =/= [] andalso lists:all(IsFollower, Servers) andalso (catch ra:trigger_election(hd(Servers), 2000)).

retire_helper(Entry) ->
    [Helper] = lookup(helper(Entry)),
    (catch settled_count(helper(Entry))) =:= 0
        andalso element(1, rabbit_amqqueue:delete(Helper, false, false, user())) =:= ok.

%% The one reason for which a fence outlives its command. A broker that cannot tell keeps it.
is_away(Entry) ->
    true = rabbit:is_running(),
    lists:any(fun(Helper) -> not exists(queue(Entry)) orelse element(1, counts(Helper)) > 0 end, lookup(helper(Entry))).

%% Queues

lookup(Name) -> [Q || {ok, Q} <- [rabbit_amqqueue:lookup(Name)]] ++ [Q || not rabbit_amqqueue:exists(Name),
    {ok, Q} <- [rabbit_amqqueue:lookup_durable_queue(Name)]].  % Mnesia hides a queue whose member is down
exists(Name) -> lookup(Name) =/= [].

is_old(Entry) ->
    Values = fun(Table) -> lists:sort([{Key, Value} || {Key, _, Value} <- Table]) end,
    lists:any(fun(Q) -> Values(amqqueue:get_arguments(Q)) =/= Values(arguments(Entry)) end, lookup(queue(Entry))).

replicas(Q) ->
    case amqqueue:get_type_state(Q) of
        #{nodes := Nodes} when is_map(Nodes) -> maps:keys(Nodes);
        #{nodes := Nodes} -> Nodes;
        _ -> []
    end.

setting(Key, Q) ->
    [rabbit_queue_type_util:args_policy_lookup(Key, fun(_, Own) -> Own end, Q)] -- [undefined].

declare(Name, Arguments) ->
    case catch rabbit_amqqueue:declare(Name, true, false, Arguments, none, user()) of
        {Outcome, _} when Outcome =:= new; Outcome =:= existing -> ok;
        {'EXIT', {amqp_error, precondition_failed, Why, _}} -> throw({refused, "~ts", [Why]});
        {protocol_error, precondition_failed, Format, Values} -> throw({refused, Format, Values});
        Failure -> throw({failed, "~ts was not declared: ~0tP", [rabbit_misc:rs(Name), Failure, 20]})
    end.

state(#{<<"name">> := Name} = Entry) ->
    [Name, is_old(Entry), settled_count(queue(Entry)), settled_count(helper(Entry))].

%% Its messages, once none is with a consumer: those would return later, and out of order.
settled_count(Name) ->
    Settled = fun() ->
        case catch counts(hd(lookup(Name))) of {Count, Count, 0} when is_integer(Count) -> Count; _ -> false end
    end,
    try await(Settled, "~ts does not answer, or is still in use", [rabbit_misc:rs(Name)])
    catch throw:Failure ->
        [throw({refused, "~ts has a consumer that cannot be disconnected (~ts)", [rabbit_misc:rs(Name), Stranger]})
            || Q <- lookup(Name), Stranger <- rmqcluster_survey:strangers(Q)],
        throw(Failure)
    end.

%% All messages, the ready ones, and consumers. RabbitMQ's own count of a quorum queue is 0 if no leader answers.
counts(Q) ->
    case amqqueue:get_pid(Q) of
        {_, _} = Server ->
            Running = [{element(1, Server), Node} || Node <- replicas(Q), lists:member(Node, [node() | nodes()])],
            {ok, _, Leader} = ra:consistent_query(hd(Running), {erlang, is_tuple, []}, 2000),
            {ok, #{machine := Machine}, _} = ra:member_overview(Leader, 2000),
            list_to_tuple([maps:get(Key, Machine) || Key <- [num_messages, num_ready_messages, num_consumers]]);
        _ ->
            list_to_tuple([Value || {_, Value} <- rabbit_amqqueue:info(Q, [messages, messages_ready, consumers])])
    end.
