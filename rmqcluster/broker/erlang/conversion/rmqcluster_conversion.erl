%% The steps of a conversion, which replaces queues and keeps their messages. operate/conversion/converting.py calls
%% them. They run inside a broker, so that the death of the command cannot cut one short.
%%
%% The order is: start; then for each vhost prepare, for each wave fence, move, swap and move, and finally close.
%%
%% - The journal is a global parameter with an entry for each queue to convert (rmqcluster_queues).
%% - A helper is the quorum queue that holds a queue's messages while that queue is replaced (the swap).
%% - A wave is a group of queues that are converted together.
%% - The fence keeps clients out of the vhost, with a gate process on each member (rmqcluster_fence).
%% - A queue's feeders are the queues that dead-letter into it. They are held (suspended) meanwhile.
%% - The mandate is a copy of the journal's goals that only holders of the cookie can write (rmqcluster_mandate).
%%
%% `broker_code.py` compiles these modules without the preprocessor, so they have no macros and no records.
-module(rmqcluster_conversion).
-export([run/3, start/2, prepare/2, fence/2, move/2, swap/2, close/2, give_up/2, renew/2]).
-export([survey/2, is_mandated/2, take_over/2, stop/2]).
-import(rmqcluster_fence, [hold_feeders/2]).
-import(rmqcluster_queues, [journal/0, save/1, entries/1, wave/1, queue/1, helper/1, arguments/1]).
-import(rmqcluster_queues, [lookup/1, exists/1, is_old/1, is_away/1, setting/2, declare/2, settled_count/1]).
-import(rmqcluster_tools, [catch_up/0, everywhere/2, exclusively/1, in_parallel/2, user/0]).

%% Runs the step of this name, and returns a map with the key `answer`, `refused` or `failed`.
%% A refusal would recur, whereas a failed step may be tried again. Run is the id of the calling command: once the
%% journal names another, most steps are refused. Every step takes Run and its own input.
run(StepName, Run, Input) ->
    Step = binary_to_atom(StepName),
    try
        Step =:= renew orelse catch_up(),
        lists:member(Step, [survey, is_mandated, start, take_over]) orelse maps:get(<<"run">>, journal(), Run) =:= Run
            orelse throw({refused, "another command has taken the conversion over", []}),
        rmqcluster_tools:install(nodes()),
        lists:member(Step, [survey, is_mandated, renew]) orelse rmqcluster_mandate:obey(),
        #{answer => apply(rmqcluster_conversion, Step, [Run, Input])}
    catch
        throw:{refused, Format, Values} -> #{refused => text(Format, Values)};
        throw:{failed, Format, Values} -> failure(text(Format, Values));
        _:Reason -> failure(text("~0tP", [Reason, 20]))
    end.

%% Returns the answer for a failed step. It also says whether all members serve: if not, waiting may help.
failure(Message) ->
    Serves = fun(Answer) -> Answer =:= {ok, true} end,
    AllServe = catch lists:all(Serves, erpc:multicall(rabbit_nodes:list_members(), rabbit, is_serving, [], 2000)),
    #{failed => Message, all_serve => AllServe =:= true}.

%% Steps

%% Reports what the fence would harm or fail to stop.
survey(_, Input) -> rmqcluster_survey:survey(Input).

%% Makes the plan's changes to settings and policies, and adds its queues to the journal and the mandate.
%% Those changes come first, so that clients can redeclare a queue as soon as it is converted.
%% Returns the vhosts in the journal, and its number of queues.
start(Run, #{<<"queues">> := Queues, <<"defaults">> := Defaults} = Plan) ->
    maps:get(<<"relax">>, Plan) andalso relax_checks(),
    maps:foreach(fun set_default_type/2, maps:get(<<"pinned">>, Plan)),
    [set_policy(set, Row) || Row <- maps:get(<<"policies">>, Plan)],
    [set_policy(set_op, Row) || Row <- maps:get(<<"operator_policies">>, Plan)],
    #{<<"queues">> := OldEntries, <<"defaults">> := OldDefaults} = journal(),
    NewEntries = lists:map(fun rmqcluster_arguments:with_table/1, Queues),
    {Entries, VHosts} = {lists:uniq(OldEntries ++ NewEntries), lists:uniq(OldDefaults ++ Defaults)},
    Journal = #{<<"run">> => Run, <<"queues">> => Entries, <<"defaults">> => VHosts},
    rmqcluster_mandate:grant(Journal),
    save(Journal),
    [vhosts(Entries, VHosts), length(Entries)].

vhosts(Entries, Defaults) -> lists:uniq([VHost || #{<<"vhost">> := VHost} <- Entries] ++ Defaults).

%% Tells whether a conversion has been started, and has neither ended nor failed.
is_mandated(_, _) -> rmqcluster_mandate:read() =/= none.

%% Takes over a conversion whose command has died. A member calls this instead of `start`.
%% Returns what `start` does, and the number of takeovers so far.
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

%% Withdraws the mandate, so that whatever remains in the journal is left to the operator.
%% While a fence is still up, the mandate stays, so that the lease holder finishes the conversion.
stop(_, _) ->
    lists:append(everywhere(fenced, [])) =:= [] andalso rmqcluster_mandate:withdraw(),
    null.

%% Does the slow work that needs no fence: tests the new arguments, and declares the helpers.
%% Returns [Name, Feeders] for each queue that still has work left.
prepare(_, VHost) ->
    Missing = [Entry || Entry <- entries(VHost), not exists(helper(Entry)), is_old(Entry)],
    Missing =/= [] andalso rmqcluster_mover:require_room(),
    Missing =/= [] andalso shield_helpers(VHost),
    [try_arguments(VHost, Arguments) || Arguments <- lists:usort([arguments(Entry) || Entry <- Missing])],
    in_parallel(fun declare_helper/1, Missing),
    %% Queues with a TTL go first. If such a queue is held as a feeder and its member restarts, it dead-letters before
    %% its target is back.
    Delays = [Entry || Entry <- entries(VHost), Q <- lookup(queue(Entry)), setting(<<"message-ttl">>, Q) =/= []],
    Routes = rmqcluster_feeders:routes(VHost, rmqcluster_queue_records:up(VHost)),
    [[Name, [Feeder || {resource, _, _, Feeder} <- rmqcluster_feeders:feeders([queue(Entry)], Routes)]]
        || #{<<"name">> := Name} = Entry <- lists:uniq(Delays ++ entries(VHost)), exists(helper(Entry)),
        is_old(Entry) orelse (catch is_away(Entry)) =/= false].

%% Keeps clients out of the vhost, and holds the feeders of this wave's queues, except those that
%% rmqcluster_fence:hold_feeders/2 leaves running. Returns the state of each queue (rmqcluster_queues:state/1).
fence(_, Input) -> fence(wave(Input), Input, moving).

%% Phase is `moving` or `swapping`, and decides which feeders are held. An interrupted swap is repaired first.
fence(Wave, #{<<"vhost">> := VHost}, Phase) ->
    everywhere(raise_gate, [#{vhost => VHost, wave => Wave}]),
    exclusively(fun() -> in_parallel(fun rmqcluster_queues:repair/1, Wave) end),
    hold_feeders(Wave, Phase),
    in_parallel(fun rmqcluster_queues:state/1, Wave).

%% Moves messages for a few seconds, for all queues in `limits` at once: into their helpers, or back from there.
move(_, #{<<"vhost">> := VHost, <<"limits">> := Limits, <<"is_back">> := IsBack}) ->
    Move = fun(#{<<"name">> := Name} = Entry) ->
        {Name, case IsBack of
            true -> rmqcluster_mover:move(helper(Entry), queue(Entry), maps:get(Name, Limits), as_published);
            false -> rmqcluster_mover:move(queue(Entry), helper(Entry), maps:get(Name, Limits), inert)
        end}
    end,
    maps:from_list(in_parallel(Move, wave(#{<<"vhost">> => VHost, <<"names">> => maps:keys(Limits)}))).

%% Replaces each old queue of the wave that is empty, and returns the state of each queue.
%% A queue that has received more dead letters is not replaced. Its feeders then stay held until those messages have
%% been moved into the helper too.
swap(_, Input) ->
    Wave = wave(Input),
    fence(Wave, Input, swapping),
    exclusively(fun() -> in_parallel(fun rmqcluster_queues:replace/1, [Entry || Entry <- Wave, is_old(Entry)]) end),
    lists:any(fun rmqcluster_queues:is_old/1, Wave) orelse hold_feeders(Wave, moving),
    in_parallel(fun rmqcluster_queues:state/1, Wave).

%% Ends a vhost's conversion: checks that the helpers are empty, sets the default queue type, and lets clients in.
%% The default changes last, because from then on declaring a queue that is still classic fails.
close(Run, VHost) ->
    WithHelper = [Entry || Entry <- entries(VHost), exists(helper(Entry))],
    [throw({failed, "~ts was declared again", [rabbit_misc:rs(queue(Entry))]}) || Entry <- WithHelper, is_old(Entry)],
    tell_gates({hold, []}),
    in_parallel(fun(Entry) -> 0 = settled_count(helper(Entry)) end, WithHelper),
    Defaults = rmqcluster_mandate:agreed(<<"defaults">>, journal()),
    lists:member(VHost, Defaults) andalso set_default_type(VHost, <<"quorum">>),
    [] = give_up(Run, VHost).

%% Lets clients in, deletes the empty helpers, and removes the vhost's work from the journal.
%% Only the queues whose helpers remain stay in it: those that hold messages, do not answer or could not be deleted.
%% Returns their names.
give_up(_, VHost) ->
    WithHelper = [Entry || Entry <- entries(VHost), exists(helper(Entry))],
    exclusively(fun() -> in_parallel(fun rmqcluster_queues:repair/1, WithHelper) end),
    everywhere(lift, []),
    %% Lift it again, because a gate may just have passed the fence on to a member that is booting.
    everywhere(lift, []),
    Kept = [Entry
        || {Entry, false} <- lists:zip(WithHelper, in_parallel(fun rmqcluster_queues:retire_helper/1, WithHelper))],
    Kept =:= [] andalso unshield_helpers(VHost),
    #{<<"queues">> := Entries, <<"defaults">> := Defaults} = Journal = journal(),
    save(Journal#{<<"queues">> := Kept ++ (Entries -- entries(VHost)), <<"defaults">> := Defaults -- [VHost]}),
    [Name || #{<<"name">> := Name} <- Kept].

%% Extends the life of the fence on every member.
renew(_, _) ->
    tell_gates({renew, #{}}),
    null.

tell_gates(Message) -> [{rmqcluster_gate, Node} ! Message || Node <- [node() | nodes()]].

%% Preparations

%% Lets clients redeclare a quorum queue as classic, on every member. Refuses if a member's configuration forbids it.
relax_checks() ->
    Key = quorum_relaxed_checks_on_redeclaration,
    [throw({refused, "~ts has quorum_queue.property_equivalence.relaxed_checks_on_redeclaration = false, so clients "
        "could not declare a converted queue. Remove that setting and restart the member", [Node]})
        || Node <- [node() | nodes()], erpc:call(Node, application, get_env, [rabbit, Key], 10000) =:= {ok, false}],
    [erpc:call(Node, application, set_env, [rabbit, Key, true], 10000) || Node <- [node() | nodes()]].

set_default_type(VHost, Type) -> ok = rabbit_vhost:update_metadata(VHost, #{default_queue_type => Type}, user()).

%% Sets a policy if Set is `set`, or an operator policy if it is `set_op`.
set_policy(Set, #{<<"vhost">> := VHost, <<"name">> := Name, <<"pattern">> := Pattern} = Row) ->
    #{<<"definition">> := Definition, <<"priority">> := Priority, <<"apply-to">> := ApplyTo} = Row,
    case rabbit_policy:Set(VHost, Name, Pattern, maps:to_list(Definition), Priority, ApplyTo, user()) of
        ok -> ok;
        {error_string, Why} -> throw({refused, "RabbitMQ refused the policy ~ts: ~ts", [Name, Why]})
    end.

%% Protects the helpers from the vhost's policies, which could drop or expire their messages.
%% Only the policy and the operator policy of the highest priority apply, so this adds one of each above all others.
shield_helpers(VHost) ->
    Existing = rabbit_policy:list(VHost) ++ rabbit_policy:list_op(VHost),
    Priority = 1 + lists:max([0 | [proplists:get_value(priority, Policy) || Policy <- Existing]]),
    Row = #{<<"vhost">> => VHost, <<"name">> => own_name(), <<"pattern">> => <<"^rmqcluster\\.convert\\.">>,
        <<"priority">> => Priority, <<"apply-to">> => <<"queues">>},
    Unlimited = #{<<"delivery-limit">> => 1000000000},
    %% This key is set only if this RabbitMQ knows it.
    ShortTimeout = maps:from_list([{atom_to_binary(Key), 1000} || Key <- ['consumer-disconnected-timeout'],
        {ok, _} <- [rabbit_registry:lookup_module(policy_validator, Key)]]),
    set_policy(set, Row#{<<"definition">> => maps:merge(Unlimited, ShortTimeout)}),
    set_policy(set_op, Row#{<<"definition">> => Unlimited}).

%% Removes the policies of shield_helpers/1, and any trial queue that was left behind.
unshield_helpers(VHost) ->
    delete_trial(VHost),
    [catch rabbit_policy:Delete(VHost, own_name(), user()) || Delete <- [delete, delete_op]].

%% Checks that RabbitMQ accepts these arguments, by declaring a trial queue.
%% A refusal after the old queue has been deleted would come too late.
try_arguments(VHost, Arguments) ->
    delete_trial(VHost),
    declare(trial(VHost), Arguments),
    delete_trial(VHost).

trial(VHost) -> rabbit_misc:r(VHost, queue, <<"rmqcluster.convert.trial">>).
delete_trial(VHost) -> [rabbit_amqqueue:delete(Q, false, false, user()) || Q <- lookup(trial(VHost))].

%% Declares a queue's helper, and waits until it answers.
%% The helper gets the queue's dead-letter settings. The mover suspends the TTL of the messages that it moves, but one
%% that is routed to the helper during the swap may expire, and should then go where it would have gone.
declare_helper(Entry) ->
    [Old] = lookup(queue(Entry)),
    DeadLettering = [{<<"x-", Key/binary>>, longstr, Value}
        || Key <- [<<"dead-letter-exchange">>, <<"dead-letter-routing-key">>], Value <- setting(Key, Old)],
    Replicated = [{<<"x-queue-type">>, longstr, <<"quorum">>}, {<<"x-quorum-initial-group-size">>, long, 3}],
    declare(helper(Entry), Replicated ++ DeadLettering),
    settled_count(helper(Entry)).

own_name() -> <<"rmqcluster.convert">>.
text(Format, Values) -> unicode:characters_to_binary(io_lib:format(Format, Values)).
