%% The steps of a conversion. They run inside a broker, where the death of the command cannot cut them short.
%% `broker_code.py` compiles these modules without the preprocessor, so they have no macros and no records.
-module(rmqcluster_conversion).
-export([run/3, start/2, prepare/2, fence/2, move/2, swap/2, close/2, give_up/2, renew/2]).
-export([survey/2, is_mandated/2, take_over/2, stop/2]).
-import(rmqcluster_fence, [feeders/1, hold_feeders/2]).
-import(rmqcluster_queues, [journal/0, save/1, entries/1, wave/1, queue/1, helper/1, arguments/1]).
-import(rmqcluster_queues, [lookup/1, exists/1, is_old/1, is_away/1, setting/2, declare/2, settled_count/1]).
-import(rmqcluster_tools, [catch_up/0, everywhere/2, exclusively/1, in_parallel/2, user/0]).

run(StepName, Run, Given) ->
    Step = binary_to_atom(StepName),
    try
        Step =:= renew orelse catch_up(),
        lists:member(Step, [survey, is_mandated, start, take_over]) orelse maps:get(<<"run">>, journal(), Run) =:= Run
            orelse throw({refused, "another command has taken the conversion over", []}),
        lists:foreach(fun rmqcluster_tools:install/1, nodes()),
        lists:member(Step, [survey, is_mandated, renew]) orelse rmqcluster_mandate:obey(),
        #{answer => apply(rmqcluster_conversion, Step, [Run, Given])}
    catch
        throw:{refused, Format, Values} -> #{refused => text(Format, Values)};
        throw:{failed, Format, Values} -> failure(text(Format, Values));
        _:Reason -> failure(text("~0tP", [Reason, 20]))
    end.

failure(Words) ->
    Serves = fun(Answer) -> Answer =:= {ok, true} end,
    AllServe = catch lists:all(Serves, erpc:multicall(rabbit_nodes:list_members(), rabbit, is_serving, [], 2000)),
    #{failed => Words, all_serve => AllServe =:= true}.

%% Steps

survey(_, Given) -> rmqcluster_survey:survey(Given).

%% Declarations and policies are ready before a queue is converted. Returns the vhosts, and the number of queues.
start(Run, #{<<"queues">> := Queues, <<"defaults">> := Defaults} = Plan) ->
    maps:get(<<"relax">>, Plan) andalso relax_checks(),
    maps:foreach(fun set_default_type/2, maps:get(<<"pinned">>, Plan)),
    [set_policy(set, Row) || Row <- maps:get(<<"policies">>, Plan)],
    [set_policy(set_op, Row) || Row <- maps:get(<<"operator_policies">>, Plan)],
    #{<<"queues">> := Left, <<"defaults">> := DefaultsLeft} = journal(),
    Typed = lists:map(fun rmqcluster_arguments:with_table/1, Queues),
    {Entries, VHosts} = {lists:uniq(Left ++ Typed), lists:uniq(DefaultsLeft ++ Defaults)},
    Journal = #{<<"run">> => Run, <<"queues">> => Entries, <<"defaults">> => VHosts},
    rmqcluster_mandate:grant(Journal),
    save(Journal),
    [vhosts(Entries, VHosts), length(Entries)].

vhosts(Entries, Defaults) -> lists:uniq([VHost || #{<<"vhost">> := VHost} <- Entries] ++ Defaults).

is_mandated(_, _) -> rmqcluster_mandate:read() =/= none.

%% In the place of `start`, for a member. Returns the same, and how often that has been done.
take_over(Run, _) ->
    Journal = journal(),
    [Entries, Defaults] = [rmqcluster_mandate:agreed(Kind, Journal) || Kind <- [<<"queues">>, <<"defaults">>]],
    case vhosts(Entries, Defaults) of
        [] ->
            rmqcluster_mandate:withdraw(),
            [[], 0, 0];
        VHosts ->
            Takeovers = rmqcluster_mandate:take_over(),
            save(Journal#{<<"run">> => Run}),
            [VHosts, length(Entries), Takeovers]
    end.

%% Leaves the rest of the journal to the operator, unless clients are still kept out.
stop(_, _) ->
    lists:append(everywhere(fenced, [])) =:= [] andalso rmqcluster_mandate:withdraw(),
    null.

%% All that takes time and needs no fence. Returns each queue that has work left, with those that dead-letter into it.
prepare(_, VHost) ->
    Missing = [Entry || Entry <- entries(VHost), not exists(helper(Entry)), is_old(Entry)],
    Missing =/= [] andalso rmqcluster_mover:require_room(),
    Missing =/= [] andalso shield_helpers(VHost),
    [try_arguments(VHost, Arguments) || Arguments <- lists:usort([arguments(Entry) || Entry <- Missing])],
    in_parallel(fun declare_helper/1, Missing),
    %% They go first. If one is held still and its member restarts, it dead-letters before its target is back.
    Delays = [Entry || Entry <- entries(VHost), Q <- lookup(queue(Entry)), setting(<<"message-ttl">>, Q) =/= []],
    [[Name, [Feeder || {resource, _, _, Feeder} <- feeders([queue(Entry)])]]
        || #{<<"name">> := Name} = Entry <- lists:uniq(Delays ++ entries(VHost)), exists(helper(Entry)),
        is_old(Entry) orelse (catch is_away(Entry)) =/= false].

%% Keeps clients out of the vhost, and dead letters out of the queues of this wave.
fence(_, Given) -> fence(wave(Given), Given, moving).

fence(Wave, #{<<"vhost">> := VHost}, Phase) ->
    everywhere(raise_gate, [#{vhost => VHost, wave => Wave}]),
    exclusively(fun() -> in_parallel(fun rmqcluster_queues:repair/1, Wave) end),
    hold_feeders(Wave, Phase),
    in_parallel(fun rmqcluster_queues:state/1, Wave).

%% One slice for each queue in `limits`, at the same time: into its helper, or back from there.
move(_, #{<<"vhost">> := VHost, <<"limits">> := Limits, <<"is_back">> := IsBack}) ->
    Move = fun(#{<<"name">> := Name} = Entry) ->
        {Name, case IsBack of
            true -> rmqcluster_mover:move(helper(Entry), queue(Entry), maps:get(Name, Limits), as_published);
            false -> rmqcluster_mover:move(queue(Entry), helper(Entry), maps:get(Name, Limits), inert)
        end}
    end,
    maps:from_list(in_parallel(Move, wave(#{<<"vhost">> => VHost, <<"names">> => maps:keys(Limits)}))).

%% A queue that has got more dead letters stays, and its feeders stay held until those are aside too.
swap(_, Given) ->
    Wave = wave(Given),
    fence(Wave, Given, swapping),
    exclusively(fun() -> in_parallel(fun rmqcluster_queues:replace/1, [Entry || Entry <- Wave, is_old(Entry)]) end),
    lists:any(fun rmqcluster_queues:is_old/1, Wave) orelse hold_feeders(Wave, moving),
    in_parallel(fun rmqcluster_queues:state/1, Wave).

%% The default type changes last: from then on, declaring a queue that is still classic fails.
close(Run, VHost) ->
    Open = [Entry || Entry <- entries(VHost), exists(helper(Entry))],
    [throw({failed, "~ts was declared again", [rabbit_misc:rs(queue(Entry))]}) || Entry <- Open, is_old(Entry)],
    tell_gates({hold, []}),
    in_parallel(fun(Entry) -> 0 = settled_count(helper(Entry)) end, Open),
    Defaults = rmqcluster_mandate:agreed(<<"defaults">>, journal()),
    lists:member(VHost, Defaults) andalso set_default_type(VHost, <<"quorum">>),
    [] = give_up(Run, VHost).

%% Lets clients in, and forgets all but the queues that have messages in their helpers. Returns the names of those.
give_up(_, VHost) ->
    Open = [Entry || Entry <- entries(VHost), exists(helper(Entry))],
    exclusively(fun() -> in_parallel(fun rmqcluster_queues:repair/1, Open) end),
    everywhere(lift, []),
    everywhere(lift, []),  % a gate may just have passed the fence on to a member that boots
    Kept = [Entry || {Entry, false} <- lists:zip(Open, in_parallel(fun rmqcluster_queues:retire_helper/1, Open))],
    Kept =:= [] andalso unshield_helpers(VHost),
    #{<<"queues">> := Entries, <<"defaults">> := Defaults} = Journal = journal(),
    save(Journal#{<<"queues">> := Kept ++ (Entries -- entries(VHost)), <<"defaults">> := Defaults -- [VHost]}),
    [Name || #{<<"name">> := Name} <- Kept].

renew(_, _) ->
    tell_gates({renew, #{}}),
    null.

tell_gates(Message) -> [{rmqcluster_gate, Node} ! Message || Node <- [node() | nodes()]].

%% Preparations

relax_checks() ->
    Key = quorum_relaxed_checks_on_redeclaration,
    [throw({refused, "~ts has quorum_queue.property_equivalence.relaxed_checks_on_redeclaration = false, so clients "
        "could not declare a converted queue. Remove that setting and restart the member", [Node]})
        || Node <- [node() | nodes()], erpc:call(Node, application, get_env, [rabbit, Key], 10000) =:= {ok, false}],
    [erpc:call(Node, application, set_env, [rabbit, Key, true], 10000) || Node <- [node() | nodes()]].

set_default_type(VHost, Type) -> ok = rabbit_vhost:update_metadata(VHost, #{default_queue_type => Type}, user()).

set_policy(Set, #{<<"vhost">> := VHost, <<"name">> := Name, <<"pattern">> := Pattern} = Row) ->
    #{<<"definition">> := Definition, <<"priority">> := Priority, <<"apply-to">> := ApplyTo} = Row,
    case rabbit_policy:Set(VHost, Name, Pattern, maps:to_list(Definition), Priority, ApplyTo, user()) of
        ok -> ok;
        {error_string, Why} -> throw({refused, "RabbitMQ refused the policy ~ts: ~ts", [Name, Why]})
    end.

%% Only the policy and the operator policy of the highest priority apply.
shield_helpers(VHost) ->
    Others = rabbit_policy:list(VHost) ++ rabbit_policy:list_op(VHost),
    Priority = 1 + lists:max([0 | [proplists:get_value(priority, Policy) || Policy <- Others]]),
    Row = #{<<"vhost">> => VHost, <<"name">> => own_name(), <<"pattern">> => <<"^rmqcluster\\.convert\\.">>,
        <<"priority">> => Priority, <<"apply-to">> => <<"queues">>},
    Unlimited = #{<<"delivery-limit">> => 1000000000},
    Prompt = maps:from_list([{atom_to_binary(Key), 1000} || Key <- ['consumer-disconnected-timeout'],
        {ok, _} <- [rabbit_registry:lookup_module(policy_validator, Key)]]),
    set_policy(set, Row#{<<"definition">> => maps:merge(Unlimited, Prompt)}),
    set_policy(set_op, Row#{<<"definition">> => Unlimited}).

unshield_helpers(VHost) ->
    delete_trial(VHost),
    [catch rabbit_policy:Delete(VHost, own_name(), user()) || Delete <- [delete, delete_op]].

%% A refusal after the old queue is deleted would be too late.
try_arguments(VHost, Arguments) ->
    delete_trial(VHost),
    declare(trial(VHost), Arguments),
    delete_trial(VHost).

trial(VHost) -> rabbit_misc:r(VHost, queue, <<"rmqcluster.convert.trial">>).
delete_trial(VHost) -> [rabbit_amqqueue:delete(Q, false, false, user()) || Q <- lookup(trial(VHost))].

%% The mover stops a message's own TTL. One that is routed here during the swap may expire, and then goes where it
%% would have gone.
declare_helper(Entry) ->
    [Old] = lookup(queue(Entry)),
    DeadLettering = [{<<"x-", Key/binary>>, longstr, Value}
        || Key <- [<<"dead-letter-exchange">>, <<"dead-letter-routing-key">>], Value <- setting(Key, Old)],
    Replicated = [{<<"x-queue-type">>, longstr, <<"quorum">>}, {<<"x-quorum-initial-group-size">>, long, 3}],
    declare(helper(Entry), Replicated ++ DeadLettering),
    settled_count(helper(Entry)).

own_name() -> <<"rmqcluster.convert">>.
text(Format, Values) -> unicode:characters_to_binary(io_lib:format(Format, Values)).
