%% Chooses the type of a new queue whose declaration names none. It becomes classic if a quorum queue would be refused,
%% would behave differently, or would not fit into memory.
-module(rmqcluster_new_queues).
-export([arguments/2, abilities/0, has_room/1]).

answer_ms() -> 1000.
replica_bytes() -> 128 * 1024.  % the memory of an idle replica, as in operate/conversion/planner.py
broker_bytes() -> 128 * 1024 * 1024.  % the memory of a broker without queues
replicas_min() -> 100.  % so many always fit
large_limit(<<"max-length">>) -> 100000;
large_limit(<<"max-length-bytes">>) -> 100000000.
atom_bytes() -> 128.
broker_atoms() -> 100000.

%% Returns the arguments with which the queue is to be created.
arguments(Resource, Declared) ->
    Unadapted = [Field || Field <- Declared, not rmqcluster_priorities:fits(Field)],
    case {refuses(rabbit_classic_queue, Declared), refuses(rabbit_quorum_queue, Unadapted)} of
        {true, _} -> Declared;  % An argument such as x-delivery-limit shows that the client expects a quorum queue.
        {false, true} -> classic(Declared);
        {false, false} -> of_either_type(Resource, Declared, common_abilities())
    end.

%% Tells whether a queue of this type refuses one of these arguments. Those that no type knows are accepted by all.
refuses(Type, Arguments) ->
    Foreign = rabbit_queue_type:arguments(queue_arguments) -- rabbit_queue_type:arguments(queue_arguments, Type),
    lists:any(fun({Key, _, _}) -> lists:member(Key, Foreign) end, Arguments).

classic(Declared) -> [{<<"x-queue-type">>, longstr, <<"classic">>} | Declared].

%% A member without this module, such as one that is being adopted, would answer the next declaration with 406.
of_either_type(_, Declared, #{chooses_types := false}) ->
    Declared;
of_either_type({resource, VHost, _, _} = Resource, Declared, #{adapts := Adapts} = Abilities) ->
    Queue = rmqcluster_untyped:record(Resource, Declared, rabbit_quorum_queue),
    NeedsClassic = lists:any(fun({Key, _, _}) -> works_differently(Key, Queue, Adapts) end, Declared)
        orelse has_namesake(Resource) orelse has_orphan(Resource) orelse differs_when_full(Resource, Declared)
        orelse rmqcluster_untyped:needs_classic(Queue, rabbit_policy:list(VHost), rabbit_policy:list_op(VHost)),
    WithPolicies = rabbit_policy:set(Queue),
    Kind = case rmqcluster_expiry:expires(WithPolicies) of true -> expiring; false -> lasting end,
    if
        NeedsClassic -> classic(Declared);
        not map_get(Kind, Abilities) -> [no_room() | classic(Declared)];
        is_map_key(is_mixed, Abilities) -> Declared;
        Adapts ->
            Added = [Field || map_get(may_add, Abilities), Field <- rmqcluster_dead_letters:additions(WithPolicies)],
            untyped(Resource, rmqcluster_untyped:with_additions(Added, rmqcluster_priorities:renamed(Declared)));
        true -> untyped(Resource, Declared)
    end.

no_room() -> {<<"x-rmqcluster-no-room">>, bool, true}.  % `status` looks for this.

untyped(Resource, Arguments) ->
    rmqcluster_channel:afterwards(fun() ->
        rmqcluster_untyped:announce(Resource),
        %% A delay queue gets its messages at once, and may live for less time than Ra takes to save its name.
        catch rmqcluster_ra:save_names([node() | nodes()], answer_ms())
    end),
    rmqcluster_untyped:marked(Arguments).

%% Tells whether the queue's argument with this key makes a quorum queue the wrong type for it.
works_differently(Key, _, Adapts) when Key =:= <<"x-max-priority">>; Key =:= <<"x-expires">> ->
    not Adapts;
works_differently(<<"x-overflow">>, Queue, _) ->
    overflow(Queue) =:= <<"reject-publish-dlx">>;  % It would drop its oldest messages.
works_differently(_, _, _) ->
    false.

overflow(Queue) -> rmqcluster_queue_records:setting(<<"overflow">>, Queue).

%% Tells whether a full quorum queue would drop or refuse messages that a classic one keeps. It refuses until it is a
%% fifth below its limit, drops a requeued message whatever its priority, and from 4.3 on counts properties too.
%% A large limit is a safeguard, often for all queues, and so much data is worse off with one copy.
differs_when_full(Resource, Declared) ->
    Classic = rabbit_policy:set(rmqcluster_untyped:record(Resource, Declared, rabbit_classic_queue)),
    IsSmall = fun(Key) ->  % `undefined` is more than any number.
        rabbit_queue_type_util:args_policy_lookup(Key, fun erlang:min/2, Classic) < large_limit(Key)
    end,
    HasSmallLimit = lists:any(IsSmall, [<<"max-length">>, <<"max-length-bytes">>]),
    LimitsBytes = IsSmall(<<"max-length-bytes">>) orelse lists:keymember(<<"x-max-length-bytes">>, 1, Declared),
    case overflow(Classic) of
        <<"reject-publish">> -> HasSmallLimit;
        _ -> (HasSmallLimit andalso lists:keymember(<<"x-max-priority">>, 1, Declared))
            orelse (LimitsBytes andalso rmqcluster_priorities:is_supported())
    end.

%% Tells whether a quorum queue of another vhost has the name that this one would have in Raft: `VHOST_NAME`.
has_namesake({resource, VHost, _, Name}) ->
    Joined = <<VHost/binary, "_", Name/binary>>,
    lists:any(fun({At, _}) ->
        <<OtherVHost:At/binary, "_", OtherName/binary>> = Joined,
        case rabbit_amqqueue:lookup(rabbit_misc:r(OtherVHost, queue, OtherName)) of
            {ok, Other} -> amqqueue:get_type(Other) =:= rabbit_quorum_queue;
            {error, not_found} -> false
        end
    end, binary:matches(Joined, <<"_">>)).

%% Tells whether a replica with this queue's name has outlived its record, so that no other could start on this member.
has_orphan({resource, VHost, _, Name} = Resource) ->
    Prefix = case VHost of <<"/">> -> <<"%2F">>; _ -> VHost end,
    RaName = (catch binary_to_existing_atom(<<Prefix/binary, "_", Name/binary>>)),
    is_atom(RaName) andalso is_pid(whereis(RaName)) andalso not rabbit_amqqueue:exists(Resource).

%% Returns what holds for all members that answer. One that is early in its boot fails, and does not count.
common_abilities() ->
    Members = rabbit_nodes:list_reachable(),
    Answers = erpc:multicall(Members, rmqcluster_new_queues, abilities, [], answer_ms()),
    Others = [Member || {Member, {error, {exception, undef, _}}} <- lists:zip(Members, Answers)],
    Known = [Abilities || {ok, Abilities} <- Answers] ++ abilities_in_0_19(Others),
    Assumed = #{adapts => rmqcluster_priorities:is_supported(), may_add => true, lasting => true, expiring => true},
    Both = fun(One, Other) -> maps:merge_with(fun(_, Here, There) -> Here and There end, One, Other) end,
    lists:foldl(Both, Assumed, Known).

%% Rolling update from 0.19.0: its members know only whether they have room, and none of our arguments.
abilities_in_0_19(Members) ->
    [case Answer of
        {error, {exception, undef, _}} -> #{chooses_types => false};
        _ -> #{is_mixed => true, adapts => false, lasting => Answer =/= {ok, false}, expiring => Answer =/= {ok, false}}
     end || Answer <- erpc:multicall(Members, rmqcluster_queue_types, has_room, [], answer_ms())].

%% Returns whether this member adapts priorities, expiry and dead letters, and which queues it has room for.
abilities() ->
    #{adapts => rmqcluster_priorities:is_supported(), may_add => rmqcluster_dead_letters:may_add(),
      lasting => has_room(lasting), expiring => has_room(expiring)}.

%% Tells whether another replica fits into this member's memory. Idle replicas may take half of what the broker can use
%% before its alarm. The memory in use does not count: a passing backlog must not leave a queue with one copy for good.
%%
%% Expiring queues may come by the thousand, each with a new name. So they leave the last quarter of that room to the
%% others. And the name of a quorum queue stays in the VM as an atom until it restarts, so those get a budget.
has_room(lasting) ->
    replicas() < fitting_replicas();
has_room(expiring) ->
    Budget = broker_atoms() + rmqcluster_limits:memory_limit() div 16 div atom_bytes(),
    replicas() < 0.75 * fitting_replicas()
        andalso erlang:system_info(atom_count) < min(Budget, erlang:system_info(atom_limit) div 2).

replicas() -> ets:info(ra_state, size).

fitting_replicas() ->
    max(replicas_min(), (rmqcluster_limits:memory_limit() - broker_bytes()) div 2 div replica_bytes()).
