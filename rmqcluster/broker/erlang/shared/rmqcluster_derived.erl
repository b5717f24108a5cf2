%% Writes the policies that the members derive from the operator's, and the patterns with which those name their queues.
%% A policy is a map of name, pattern, priority, scope and definition.
-module(rmqcluster_derived).
-export([as_maps/1, by_priority/1, steps/2, take/3, shares/1, fits/1, only/1, any_of/1]).

as_maps(Policies) -> lists:map(fun as_map/1, Policies).

as_map(Policy) ->
    #{name := Name, pattern := Pattern, priority := Priority, 'apply-to' := Scope, definition := Definition} =
        maps:from_list(Policy),
    #{name => Name, pattern => Pattern, priority => Priority, scope => Scope,
      definition => rabbit_data_coercion:to_map(Definition)}.

%% Divides queues' names into lists, each of which fits into one pattern.
shares(Names) -> shares(Names, []).

shares([], Share) -> [Share || Share =/= []];
shares([Name | Names], Share) ->
    case Share =:= [] orelse fits(only([Name | Share])) of
        true -> shares(Names, [Name | Share]);
        false -> [Share | shares([Name | Names], [])]
    end.

%% RabbitMQ 4.3 refuses a longer pattern.
fits(Pattern) -> byte_size(Pattern) =< 1024.

only(Names) -> iolist_to_binary(["^", any_of(Names)]).

%% The lookahead stands for the very end of a name: `$` would also match before a final line break.
any_of(Names) ->
    Escaped = [re:replace(Name, "[][\\\\^$.|?*+(){}]", "\\\\&", [global]) || Name <- Names],
    ["(?:", lists:join("|", Escaped), ")(?![\\s\\S])"].

%% Returns the steps from the Present policies to the Wanted ones. They are in such an order that no policy comes into
%% force for a moment, and drops messages, where a higher one is meant to shadow it.
steps(Present, Wanted) ->
    Priorities = maps:from_list([{Name, Priority} || #{name := Name, priority := Priority} <- Present]),
    IsLowered = fun(#{name := Name, priority := Priority}) -> Priority < maps:get(Name, Priorities, Priority) end,
    {Lowered, Others} = lists:partition(IsLowered, by_priority(Wanted -- Present)),
    Names = [Name || #{name := Name} <- Wanted],
    [{set, Policy} || Policy <- Lowered ++ lists:reverse(Others)]
        ++ [{delete, Policy} || #{name := Name} = Policy <- by_priority(Present), not lists:member(Name, Names)].

by_priority(Policies) ->
    [Policy || {_, Policy} <- lists:sort([{Priority, Policy} || #{priority := Priority} = Policy <- Policies])].

%% Takes one step of a plan. Kind is `policy` or `operator_policy`.
take(Kind, VHost, {set, Policy}) ->
    #{name := Name, pattern := Pattern, priority := Priority, scope := Scope, definition := Keys} = Policy,
    Set = case Kind of policy -> fun rabbit_policy:set/7; operator_policy -> fun rabbit_policy:set_op/7 end,
    ok = Set(VHost, Name, Pattern, maps:to_list(Keys), Priority, Scope, <<"rmqcluster">>);
take(Kind, VHost, {delete, #{name := Name}}) ->
    Delete = case Kind of policy -> fun rabbit_policy:delete/3; operator_policy -> fun rabbit_policy:delete_op/3 end,
    Delete(VHost, Name, <<"rmqcluster">>).  % It is refused only if another member has just done the same.
