%% Keeps the mandate: a file on each member with the goals of the conversion that a holder of the cookie has started.
%% The goals are the queues to convert and the vhosts whose default queue type changes. The conversion's journal lists
%% them too, but any policymaker can write that global parameter, or put an old one back. So the steps in
%% rmqcluster_conversion act only on goals that are in both. Until the mandate is withdrawn, the lease holder finishes
%% the conversion if its command dies.
-module(rmqcluster_mandate).
-export([grant/1, take_over/0, withdraw/0, obey/0, agreed/2, read/0, read_here/0, write_here/1]).

%% Writes the journal's goals as the new mandate.
grant(Journal) -> write((maps:with([<<"queues">>, <<"defaults">>], Journal))#{takeovers => 0}).

%% Counts a takeover by a member, and returns the number of takeovers including this one.
take_over() ->
    #{takeovers := Earlier} = Mandate = read(),
    write(Mandate#{takeovers := Earlier + 1}),
    Earlier + 1.

withdraw() -> write(none).

%% Loads the mandate for the calling process, so that `agreed/2` leaves out all other goals from now on.
obey() -> put(rmqcluster_mandate, read()).

%% Returns the journal's goals of this kind that are also in the mandate, or all if `obey/0` was not called.
agreed(Kind, Journal) ->
    Goals = maps:get(Kind, Journal),
    case get(rmqcluster_mandate) of
        undefined -> Goals;
        none -> [];
        #{Kind := Granted} ->
            GrantedSet = sets:from_list(Granted, [{version, 2}]),
            [Goal || Goal <- Goals, sets:is_element(Goal, GrantedSet)]
    end.

%% Returns the mandate, or `none`. It takes the newest copy among the members that answer, since a member may have
%% missed a write. That is also why a withdrawal is stored, as a copy that says `none`.
read() -> element(2, newest()).

newest() ->
    Answers = erpc:multicall([node() | nodes()], rmqcluster_mandate, read_here, [], 5000),
    lists:max([{0, none} | [Copy || {ok, {_, _} = Copy} <- Answers]]).

%% Writes the mandate here and on every other member that answers. Its timestamp is the newest, whatever the clocks say.
write(Mandate) ->
    {Newest, _} = newest(),
    Stamped = {max(os:system_time(microsecond), Newest + 1), Mandate},
    ok = write_here(Stamped),
    erpc:multicall(nodes(), rmqcluster_mandate, write_here, [Stamped], 5000).

read_here() ->
    case file:read_file(path()) of
        {ok, Content} -> binary_to_term(Content);
        {error, enoent} -> none
    end.

write_here(Stamped) ->
    %% Not during a boot: RabbitMQ would take a blank data directory with this file in it for a used one.
    rabbit:is_running() andalso begin
        ok = file:write_file(path() ++ ".new", term_to_binary(Stamped), [sync]),
        file:rename(path() ++ ".new", path())
    end.

path() -> filename:join(rabbit:data_dir(), "rmqcluster_conversion").
