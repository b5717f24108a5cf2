%% Knows the *untyped* queues, and what policies mean for them. Those are the quorum queues that would be classic on
%% RabbitMQ alone: a client has created them without naming a type, or they were converted. An argument marks them, so
%% that a backup keeps it.
%%
%% RabbitMQ ignores a whole policy for a quorum queue if it has a key such as `queue-mode`, or is only for classic
%% queues. An untyped queue is to get that policy's settings all the same, unless the operator has given it a policy
%% that only quorum queues can have. In the functions, Policies are those of the queue's vhost.
-module(rmqcluster_untyped).
-export([is_default/1, marked/1, is_marked/1, announce/1, names/0, record/3, is_derived/1, derived_prefix/0]).
-export([with_additions/2, added/1, without_additions/1, without_own/1]).
-export([may_differ/1, needs_classic/3, correction/2]).

%% How the names of the policies begin that carry the corrections, as in broker/definitions/deliveries.py.
derived_prefix() -> <<"rmqcluster-untyped">>.

is_derived(Policy) -> is_named(derived_prefix(), Policy).

is_named(Prefix, Policy) -> string:prefix(proplists:get_value(name, Policy), Prefix) =/= nomatch.

%% Tells whether quorum is the vhost's default type. Only there do the members adapt all their clients' methods.
is_default(VHost) ->
    Arguments = rabbit_amqqueue:augment_declare_args(VHost, true, false, false, []),
    rabbit_amqqueue:get_queue_type(Arguments) =:= rabbit_quorum_queue.

mark() -> <<"x-rmqcluster-untyped">>.  % as in broker/definitions/own_arguments.py

marked(Arguments) -> lists:keystore(mark(), 1, Arguments, {mark(), bool, true}).

is_marked(Queue) ->
    amqqueue:get_type(Queue) =:= rabbit_quorum_queue andalso lists:keymember(mark(), 1, amqqueue:get_arguments(Queue)).

additions() -> <<"x-rmqcluster-added">>.

%% Adds arguments that the queue's clients do not know of, and one that lists them.
with_additions([], Arguments) ->
    Arguments;
with_additions(Added, Arguments) ->
    [{additions(), array, [{longstr, Key} || {Key, _, _} <- Added]} | Added ++ Arguments].

added(Queue) ->
    Arguments = amqqueue:get_arguments(Queue),
    [Field || {array, Keys} <- [rabbit_misc:table_lookup(Arguments, additions())],
              {Key, _, _} = Field <- Arguments, lists:member({longstr, Key}, Keys)].

without_additions(Queue) ->
    amqqueue:set_arguments(Queue, lists:keydelete(additions(), 1, amqqueue:get_arguments(Queue) -- added(Queue))).

%% Returns the queue's arguments without those that rmqcluster has given it.
without_own(Queue) ->
    [Field || {Key, _, _} = Field <- amqqueue:get_arguments(Queue) -- added(Queue),
              binary:longest_common_prefix([Key, <<"x-rmqcluster-">>]) < byte_size(<<"x-rmqcluster-">>)].

%% Tells the process that derives policies to look again, if the new queue with this name needs a correction.
announce({resource, VHost, _, _} = Resource) ->
    [erlang:send({'rmqcluster_deliveries', Node}, renew, [nosuspend, noconnect])
        || {ok, Queue} <- [rabbit_amqqueue:lookup(Resource)], is_marked(Queue),
           correction(Queue, rabbit_policy:list(VHost)) =/= none, Node <- [node() | nodes()]],
    ok.

%% Returns [VHost, Name] for each untyped queue.
names() -> [rmqcluster_queue_records:names(Queue) || Queue <- rmqcluster_queue_records:all(), is_marked(Queue)].

%% Returns the record that a durable queue with this name, these arguments and this type would have.
record({resource, VHost, _, _} = Resource, Arguments, Type) ->
    amqqueue:new(Resource, none, true, false, none, Arguments, VHost, #{}, Type).

%% Tells whether this policy can make any queue need a correction.
may_differ(Policy) ->
    Definition = definition(Policy),
    proplists:get_value('apply-to', Policy) =:= <<"classic_queues">>
        orelse maps:with(unsupported(rabbit_quorum_queue), Definition) =/= #{}
        orelse is_map_key(<<"overflow">>, Definition).

%% Tells whether a new queue would get other settings as a quorum queue than as a classic one.
needs_classic(Queue, Policies, OperatorPolicies) ->
    {Classic, Quorum} = winners(Queue, Policies),
    IsChosen = is_for_quorum_only(Queue, Quorum) andalso not is_ours(Quorum),
    not IsChosen andalso
        (correction(Queue, Policies) =/= none orelse overflows_differently(Queue, {Classic, Quorum}, OperatorPolicies)).

%% In a classic queue the argument wins, and in a quorum queue the policy. The latter has no `reject-publish-dlx`.
overflows_differently(Queue, {Classic, Quorum}, OperatorPolicies) ->
    {ImposedOnClassic, ImposedOnQuorum} = winners(Queue, OperatorPolicies),
    Of = fun(Policy) -> maps:get(<<"overflow">>, definition(Policy), undefined) end,
    Argument = argument(<<"overflow">>, Queue),
    AsClassic = first([Argument, Of(ImposedOnClassic), Of(Classic)]),
    AsQuorum = first([Of(ImposedOnQuorum), Of(Quorum), Argument]),
    AsClassic =:= <<"reject-publish-dlx">> orelse (Argument =/= undefined andalso AsQuorum =/= Argument).

first(Values) -> hd([Value || Value <- Values, Value =/= undefined] ++ [undefined]).

%% Returns {Priority, Definition} of the policy that gives this quorum queue a classic one's settings, or `none` if it
%% has them anyway. What its present policy sets only for quorum queues is kept.
correction(Queue, Policies) ->
    {Classic, Quorum} = winners(Queue, Policies),
    Wanted = with_overflow(Queue, effect(Classic)),
    case Wanted =:= effect(Quorum) orelse prevails(Queue, Quorum, Classic) of
        true -> none;
        false ->
            Kept = maps:without(maps:keys(effect(Quorum)), definition(Quorum)),
            {case Quorum of none -> 0; _ -> priority(Quorum) + 1 end, not_empty(maps:merge(Kept, Wanted))}
    end.

%% RabbitMQ refuses a policy without keys.
not_empty(Definition) when map_size(Definition) =:= 0 -> #{<<"delivery-limit">> => 1000000000};
not_empty(Definition) -> Definition.

%% Tells whether the quorum queue's policy stands. One of ours, such as a conversion's copy, yields to a higher one.
prevails(Queue, Quorum, Classic) ->
    IsOutranked = fun() -> Classic =/= none andalso priority(Classic) > priority(Quorum) end,
    is_for_quorum_only(Queue, Quorum)
        andalso not (is_ours(Quorum) andalso (effect(Quorum) =:= #{} orelse IsOutranked())).

is_for_quorum_only(Queue, Policy) -> Policy =/= none andalso winner(Queue, rabbit_classic_queue, [Policy]) =:= none.

is_ours(Policy) -> is_named(<<"rmqcluster">>, Policy).

%% Has a full queue drop its oldest messages or refuse the newest, whichever a classic one would. With
%% `reject-publish-dlx` and a dead-letter exchange it may dead-letter the oldest: what it refused would go nowhere.
with_overflow(Queue, #{<<"overflow">> := Overflow} = Effect) ->
    DeadLetters = is_map_key(<<"dead-letter-exchange">>, Effect)
        orelse argument(<<"dead-letter-exchange">>, Queue) =/= undefined,
    case {argument(<<"overflow">>, Queue), Overflow, DeadLetters} of
        {Argument, _, _} when Argument =/= undefined, Argument =/= Overflow -> maps:remove(<<"overflow">>, Effect);
        {undefined, <<"reject-publish-dlx">>, false} -> Effect#{<<"overflow">> := <<"reject-publish">>};
        _ -> Effect
    end;
with_overflow(_, Effect) ->
    Effect.

%% Returns the policies, or `none`, that the queue gets as a classic queue and as a quorum queue, without a correction.
winners(Queue, Policies) ->
    Given = [Policy || Policy <- Policies, not is_derived(Policy)],
    {winner(Queue, rabbit_classic_queue, Given), winner(Queue, rabbit_quorum_queue, Given)}.

winner(Queue, Type, Policies) ->
    hd(rabbit_policy:match_all(record(amqqueue:get_name(Queue), [], Type), Policies) ++ [none]).

%% Returns the part of a policy's definition that means the same for both types, and that a client can notice.
effect(Policy) ->
    OfOneType = [<<"queue-version">>, <<"queue-leader-locator">>, <<"consumer-disconnected-timeout">>],
    Unsupported = unsupported(rabbit_classic_queue) ++ unsupported(rabbit_quorum_queue),
    maps:without(OfOneType ++ Unsupported, definition(Policy)).

unsupported(Type) -> maps:get(unsupported_policies, Type:capabilities()).

definition(none) -> #{};
definition(Policy) -> rabbit_data_coercion:to_map(proplists:get_value(definition, Policy)).

priority(Policy) -> proplists:get_value(priority, Policy).

%% Returns the value that the client has chosen.
argument(Key, Queue) ->
    case rabbit_misc:table_lookup(amqqueue:get_arguments(Queue) -- added(Queue), <<"x-", Key/binary>>) of
        {_Type, Value} -> Value;
        undefined -> undefined
    end.
