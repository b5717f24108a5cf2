%% Reads a conversion's journal, and inspects and replaces the queues that it lists.
%% The journal is a global parameter. It has an entry for each queue, with its vhost, its name, its new arguments and
%% the name of its helper: the queue that holds its messages while it is replaced. Progress is never stored, but read
%% from the state of the queue and its helper, so every step can be repeated.
-module(rmqcluster_queues).
-export([journal/0, save/1, entries/1, wave/1, queue/1, helper/1, arguments/1, replace/1, repair/1, retire_helper/1]).
-export([is_away/1, lookup/1, exists/1, is_old/1, setting/2, declare/2, state/1, settled_count/1, counts/1]).
-import(rmqcluster_tools, [await/3, catch_up/0, user/0]).

parameter() -> <<"rmqcluster_conversion">>.

%% The journal

journal() ->
    case rmqcluster_parameters:value(parameter()) of
        not_found -> #{<<"queues">> => [], <<"defaults">> => []};
        Journal -> rabbit_data_coercion:to_map(Journal)  % An import turns the map into a list of pairs.
    end.

%% Stores the journal and checks that it reads back the same, or deletes it if it is empty.
save(#{<<"queues">> := [], <<"defaults">> := []}) ->
    rmqcluster_parameters:clear(parameter());
save(Journal) ->
    rmqcluster_parameters:set(parameter(), Journal),
    Journal = journal().

%% Returns the vhost's entries in the journal, as far as the mandate (rmqcluster_mandate) covers them.
entries(VHost) ->
    [Entry || #{<<"vhost">> := EntryVHost} = Entry <- rmqcluster_mandate:agreed(<<"queues">>, journal()),
        EntryVHost =:= VHost].

%% Returns the entries of the named queues, which are converted together.
wave(#{<<"vhost">> := VHost, <<"names">> := Names}) ->
    [Entry || #{<<"name">> := Name} = Entry <- entries(VHost), lists:member(Name, Names)].

%% These three return an entry's queue and its helper as resource names, and its new arguments as an AMQP table.
queue(#{<<"vhost">> := VHost, <<"name">> := Name}) -> rabbit_misc:r(VHost, queue, Name).
helper(#{<<"vhost">> := VHost, <<"helper">> := Name}) -> rabbit_misc:r(VHost, queue, Name).
arguments(Entry) -> rmqcluster_arguments:table(Entry).

%% The swap

%% Deletes the old queue if it is empty, and declares the new one.
%% Meanwhile the helper has the queue's bindings. So they survive a crash, their auto-delete exchanges stay, and
%% messages that an exchange routes while the queue is absent are kept.
replace(Entry) ->
    [Old] = lookup(queue(Entry)),
    try
        copy_bindings(queue(Entry), helper(Entry)),
        %% Only classic queues support a delete that checks whether they are unused and empty.
        IsClassic = amqqueue:get_type(Old) =:= rabbit_classic_queue,
        case settled_count(queue(Entry)) =:= 0 andalso rabbit_amqqueue:delete(Old, IsClassic, IsClassic, user()) of
            {ok, _} -> await(fun() -> not is_old(Entry) end, "~ts is not deleted", [rabbit_misc:rs(queue(Entry))]);
            _ -> kept
        end
    after
        repair(Entry),
        rmqcluster_untyped:announce(queue(Entry))
    end.

%% Declares the queue if it is missing, moves the bindings from the helper back to it, and starts the missing replicas
%% of both.
%% That completes a swap, or undoes its first half. If the member that swaps dies, the other members run this.
repair(Entry) ->
    catch_up(),
    exists(queue(Entry)) orelse declare(queue(Entry), arguments(Entry)),
    [ok = rabbit_binding:remove(Binding, user()) || Binding <- copy_bindings(helper(Entry), queue(Entry))],
    [start_replicas(Q) || Q <- lookup(queue(Entry)) ++ lookup(helper(Entry))].

%% Copies the users' bindings from one queue to another, and returns the originals.
copy_bindings(From, To) ->
    Bindings = [Binding || {binding, {resource, _, _, Source}, _, _, _} = Binding
        <- rabbit_binding:list_for_destination(From), is_users(Source)],
    rmqcluster_bindings:hand_over(Bindings, To),
    Bindings.

%% Tells whether bindings from this exchange are the users', rather than the default exchange's or our mover's.
is_users(<<>>) -> false;
is_users(<<"rmqcluster.mover.", _/binary>>) -> false;
is_users(_) -> true.

%% Starts a quorum queue's missing replicas, has their names written to disk, and triggers an election if all of them
%% are followers.
%% A member that dies while it declares or deletes the queue leaves either a record without processes, or processes that
%% wait for their first election.
start_replicas(Q) ->
    Call = fun(Node, Module, Function, Arguments) -> erpc:call(Node, Module, Function, Arguments, 20000) end,
    Servers = [{Name, Node} || {Name, _} <- [amqqueue:get_pid(Q)], Node <- replicas(Q),
        lists:member(Node, [node() | nodes()]), Call(Node, rabbit, is_running, [])],
    [Call(Node, rabbit_quorum_queue, recover, [amqqueue:get_vhost(Q), [Q]])
        || {Name, Node} <- Servers, Call(Node, erlang, whereis, [Name]) =:= undefined],
    %% A conversion fills its queues at once, and deletes the originals.
    rmqcluster_ra:save_names([Node || {_, Node} <- Servers], 20000),
    IsFollower = fun({Name, Node}) ->
        [follower] =:= [element(2, Row) || Row <- Call(Node, ets, lookup, [ra_state, Name])]
    end,
    Servers =/= [] andalso lists:all(IsFollower, Servers) andalso (catch ra:trigger_election(hd(Servers), 2000)).

%% Deletes the entry's helper if it is empty, and tells whether it did.
retire_helper(Entry) ->
    [Helper] = lookup(helper(Entry)),
    (catch settled_count(helper(Entry))) =:= 0
        andalso element(1, rabbit_amqqueue:delete(Helper, false, false, user())) =:= ok.

%% Tells whether the entry has a helper that holds messages, or that stands in for a missing queue.
%% Only then does a fence outlive its command. This raises if the broker cannot tell, which also keeps the fence up.
is_away(Entry) ->
    true = rabbit:is_running(),
    lists:any(fun(Helper) -> not exists(queue(Entry)) orelse element(1, counts(Helper)) > 0 end, lookup(helper(Entry))).

%% Queues

%% Returns the queue's record, as a list of one or none.
%% Mnesia hides a queue whose member is down, so the durable queues are searched too.
lookup(Name) -> [Q || {ok, Q} <- [rabbit_amqqueue:lookup(Name)]] ++ [Q || not rabbit_amqqueue:exists(Name),
    {ok, Q} <- [rabbit_amqqueue:lookup_durable_queue(Name)]].
exists(Name) -> lookup(Name) =/= [].

%% Tells whether the entry's queue exists with other arguments than the wanted ones, and so has yet to be replaced.
is_old(Entry) ->
    Values = fun(Q) ->
        lists:sort([{Key, Value} || {Key, _, Value} <- amqqueue:get_arguments(rmqcluster_untyped:without_additions(Q))])
    end,
    lists:any(fun(Q) -> Values(Q) =/= Values(amqqueue:set_arguments(Q, arguments(Entry))) end, lookup(queue(Entry))).

%% Returns the nodes that have a replica of the queue; none for a classic queue.
replicas(Q) ->
    case amqqueue:get_type_state(Q) of
        #{nodes := Nodes} when is_map(Nodes) -> maps:keys(Nodes);
        #{nodes := Nodes} -> Nodes;
        _ -> []
    end.

%% Returns the queue's value for a policy key, as a list of one or none. Its argument wins over a policy.
setting(Key, Q) ->
    [rabbit_queue_type_util:args_policy_lookup(Key, fun(_, Own) -> Own end, Q)] -- [undefined].

%% Declares a durable queue. Throws `refused` if RabbitMQ rejects the arguments, and `failed` for anything else.
declare(Name, Arguments) ->
    case catch rabbit_amqqueue:declare(Name, true, false, Arguments, none, user()) of
        {Outcome, _} when Outcome =:= new; Outcome =:= existing -> ok;
        {'EXIT', {amqp_error, precondition_failed, Why, _}} -> throw({refused, "~ts", [Why]});
        {protocol_error, precondition_failed, Format, Values} -> throw({refused, Format, Values});
        Failure -> throw({failed, "~ts was not declared: ~0tP", [rabbit_misc:rs(Name), Failure, 20]})
    end.

%% Returns [Name, IsOld, Messages, MessagesInHelper] for an entry.
state(#{<<"name">> := Name} = Entry) ->
    IsOld = is_old(Entry),
    release_delayed(helper(Entry)),
    [Name, IsOld, settled_count(queue(Entry), not IsOld), settled_count(helper(Entry))].

%% Makes a helper's delayed messages ready, so that they can be moved. From RabbitMQ 4.4 on, a quorum queue delays a
%% message until the time in its header `x-opt-delivery-time`. The header stays, so the new queue delays it again.
release_delayed(Helper) ->
    [rabbit_quorum_queue:retry_delayed(Q, all)
        || Q <- lookup(Helper), {_, _, Delayed, _} <- [catch counts(Q)], Delayed > 0].

%% Waits until the queue has neither consumers nor unacknowledged messages, and returns its number of messages.
%% Unacknowledged messages would be requeued later, and out of order. Delayed ones cannot be moved, so they are waited
%% for too, unless the queue MayDelay.
settled_count(Name) -> settled_count(Name, false).

settled_count(Name, MayDelay) ->
    Settled = fun() ->
        case catch counts(hd(lookup(Name))) of
            {Count, Ready, Delayed, 0} when Count =:= Ready + Delayed, MayDelay orelse Delayed =:= 0 -> Count;
            _ -> false
        end
    end,
    try await(Settled, "~ts does not answer, or is still in use", [rabbit_misc:rs(Name)])
    catch throw:Failure ->
        [throw({refused, "~ts has a consumer that cannot be disconnected (~ts)", [rabbit_misc:rs(Name), Stranger]})
            || Q <- lookup(Name), Stranger <- rmqcluster_survey:strangers(Q)],
        throw(Failure)
    end.

%% Returns {Messages, Ready, Delayed, Consumers} of a queue.
%% A quorum queue's leader is asked directly, because RabbitMQ's own count is 0 if no leader answers.
counts(Q) ->
    case amqqueue:get_pid(Q) of
        {_, _} = Server ->
            Running = [{element(1, Server), Node} || Node <- replicas(Q), lists:member(Node, [node() | nodes()])],
            {ok, _, Leader} = ra:consistent_query(hd(Running), {erlang, is_tuple, []}, 2000),
            {ok, #{machine := Machine}, _} = ra:member_overview(Leader, 2000),
            #{num_messages := Messages, num_ready_messages := Ready, num_consumers := Consumers} = Machine,
            {Messages, Ready, maps:get(num_delayed_messages, Machine, 0), Consumers};
        _ ->
            [{_, Messages}, {_, Ready}, {_, Consumers}] =
                rabbit_amqqueue:info(Q, [messages, messages_ready, consumers]),
            {Messages, Ready, 0, Consumers}
    end.
