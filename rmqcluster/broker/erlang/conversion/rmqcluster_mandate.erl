%% What a holder of the cookie has asked for, in a file on each member. Any policymaker can write the journal, or put an
%% old one back, so steps act only on those of its goals that are here too. While the file exists, the lease holder
%% finishes the conversion if its command dies.
-module(rmqcluster_mandate).
-export([grant/1, take_over/0, withdraw/0, obey/0, agreed/2, read/0, read_here/0, write_here/1]).

grant(Journal) -> write((maps:with([<<"queues">>, <<"defaults">>], Journal))#{takeovers => 0}).

%% Returns the number of takeovers so far, with this one.
take_over() ->
    #{takeovers := Earlier} = Mandate = read(),
    write(Mandate#{takeovers := Earlier + 1}),
    Earlier + 1.

withdraw() -> write(none).

%% From now on, `agreed/2` in this process leaves out all other goals.
obey() -> put(rmqcluster_mandate, read()).

agreed(Kind, Journal) ->
    Goals = maps:get(Kind, Journal),
    case get(rmqcluster_mandate) of
        undefined -> Goals;
        none -> [];
        #{Kind := Granted} ->
            Known = sets:from_list(Granted, [{version, 2}]),
            [Goal || Goal <- Goals, sets:is_element(Goal, Known)]
    end.

%% The newest, since a member may have been away.
read() ->
    Answers = erpc:multicall([node() | nodes()], rmqcluster_mandate, read_here, [], 5000),
    element(2, lists:max([{0, none} | [Copy || {ok, {_, _} = Copy} <- Answers]])).

write(Mandate) ->
    Stamped = {os:system_time(microsecond), Mandate},
    ok = write_here(Stamped),
    erpc:multicall(nodes(), rmqcluster_mandate, write_here, [Stamped], 5000).

read_here() ->
    case file:read_file(path()) of
        {ok, Content} -> binary_to_term(Content);
        {error, enoent} -> none
    end.

write_here({_, none}) ->
    case file:delete(path()) of {error, enoent} -> ok; Outcome -> Outcome end;
write_here(Stamped) ->
    rabbit:is_running() andalso begin  % a member that boots takes a directory with a file in it for a used one
        ok = file:write_file(path() ++ ".new", term_to_binary(Stamped), [sync]),
        file:rename(path() ++ ".new", path())
    end.

path() -> filename:join(rabbit:data_dir(), "rmqcluster_conversion").
