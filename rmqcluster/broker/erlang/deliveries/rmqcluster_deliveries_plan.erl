%% Decides which operator policies lift the default delivery limit in one vhost. Pure.
%%
%% Only one operator policy applies to a queue. And RabbitMQ ignores a policy for classic queues if it has a delivery
%% limit, so the key cannot be added to the operator's own. Each of those, a *source*, therefore gets a *copy* for
%% quorum queues, which outranks it and has the key. A chosen limit still applies, because the lowest one wins.
%%
%% A policy is a map, as in shared/rmqcluster_derived.erl. A queue is a map of its name, the sources that match it (the
%% highest first), has_copy, its limit or `undefined`, and dead_letters.
-module(rmqcluster_deliveries_plan).
-export([wanted/3]).

%% Returns our policies, and the names of the queues that they spare. Queues() is called only if a copy is needed.
wanted(Prefix, Sources, Queues) ->
    case copied(rmqcluster_derived:by_priority(Sources ++ fallback(Sources)), []) of
        [] -> {[], []};
        Copied ->
            {Spared, Others} = lists:partition(fun is_spared/1, Queues()),
            Names = lists:sort([Name || #{name := Name} <- Spared]),
            Copies = [copy(Prefix, Source, sparing(Pattern, Names)) || #{pattern := Pattern} = Source <- Copied],
            Fits = fun(#{pattern := Pattern}) -> rmqcluster_derived:fits(Pattern) end,
            case Names =:= [] orelse lists:all(Fits, Copies) of
                true -> {Copies, Names};
                false -> {lists:append([listing(Prefix, Source, Others) || Source <- Copied]), Names}
            end
    end.

%% An empty source below all others, whose copy is for the queues that no operator policy matches.
fallback(Sources) ->
    Lowest = lists:min([0 | [Priority || #{priority := Priority} <- Sources]]),
    [#{name => <<>>, pattern => <<".*">>, priority => Lowest - 2, definition => #{}}
     || not lists:any(fun(#{pattern := Pattern}) -> Pattern =:= <<".*">> end, Sources)].

%% A source with a limit needs a copy too, if the copy of a lower one would otherwise reach its priority.
copied([], Copied) -> Copied;
copied([#{priority := Priority, definition := Definition} = Source | Higher], Copied) ->
    IsReached = lists:any(fun(#{priority := Lower}) -> Lower + 1 >= Priority end, Copied),
    copied(Higher, [Source || IsReached orelse not is_map_key(<<"delivery-limit">>, Definition)] ++ Copied).

%% A queue that dead-letters at the default limit loses nothing, and its application may rely on that. One that has no
%% limit at all puts a returned message last, which any limit would end. And between sources of equal priority
%% RabbitMQ picks either, so it could pick the other's copy, whose limits may drop messages.
is_spared(#{limit := undefined, dead_letters := true}) -> true;
is_spared(#{has_copy := false, limit := Limit}) when is_integer(Limit), Limit < 0 -> true;
is_spared(#{has_copy := false, sources := [#{priority := Same}, #{priority := Same} | _]}) -> true;
is_spared(_) -> false.

copy(Prefix, #{name := Name, priority := Priority, definition := Definition}, Pattern) ->
    #{name => iolist_to_binary([Prefix | [["-", Name] || Name =/= <<>>]]), pattern => Pattern,
      priority => Priority + 1, scope => <<"quorum_queues">>,
      definition => maps:merge(#{<<"delivery-limit">> => 1000000000}, Definition)}.

%% Returns copies that name their queues, for when too many are spared for one pattern. A new queue waits for the
%% next check.
listing(Prefix, #{name := Source} = Policy, Queues) ->
    Names = lists:sort([Name || #{name := Name} = Queue <- Queues, source_of(Queue) =:= Source]),
    Shares = rmqcluster_derived:shares(Names),
    [copy(<<Prefix/binary, ".", (integer_to_binary(Number))/binary>>, Policy, rmqcluster_derived:only(Share))
     || {Number, Share} <- lists:zip(lists:seq(1, length(Shares)), Shares)].

source_of(#{sources := [#{name := Name} | _]}) -> Name;
source_of(#{sources := []}) -> <<>>.

sparing(Pattern, []) -> Pattern;
sparing(Pattern, Names) ->
    iolist_to_binary(["^(?!", rmqcluster_derived:any_of(Names), ")[\\s\\S]*?(?:", Pattern, ")"]).
