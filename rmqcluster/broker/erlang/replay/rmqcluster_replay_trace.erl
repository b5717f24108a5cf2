%% Follows a quorum queue through committed entries of its log, and lists the messages that leave it within a window.
%%
%% A *trace* has all that is needed to go on, so another member can take it over where this one's files end. A row has
%% a message's index (6 bytes), the position of its reason in the request's `reasons`, and its time (6 bytes).
-module(rmqcluster_replay_trace).
-export([of_checkpoint/2, follow/2]).
-import(rmqcluster_fifo, [index/1]).

%% `matching` has those messages in the queue that the selector takes, apart from any up to the index `unseen_to`.
of_checkpoint(#{index := Index, time := Time, version := Version}, State) ->
    #{index => Index, time => Time, version => Version, state => State, is_deleted => false, unseen_to => Index,
        matching => #{}}.

%% Applies the request's `runs`, until the window has ended and no consumer holds a message that it got within that.
%% With `lists_waiting`, it then adds the messages that are still in the queue. Returns {Facts, SortedRows, Trace}.
follow(Request, Trace) -> follow(map_get(<<"runs">>, Request), Request, Trace, #{parts => [], counts => #{}, bytes => 0}).

follow([Run | Runs], Request, #{is_deleted := false} = Trace, Found) ->
    Apply = fun(Index, Term, Entry, {Current, Left}) ->
        {Next, Departures} = apply_entry(Index, Term, binary_to_term(Entry), Request, Current),
        {Next, Departures ++ Left}
    end,
    {Next, Left} = rmqcluster_replay:with_file(map_get(<<"file">>, Run), fun(File) ->
        rmqcluster_replay_wal:fold_run(File, Run, Apply, {Trace, []})
    end),
    Forgotten = maps:without([index(Message) || {Message, _, _} <- Left], map_get(matching, Next)),
    Rest = case map_get(time, Next) >= until(Request) andalso not is_awaited(Request, Next) of
        true -> [];
        false -> Runs
    end,
    follow(Rest, Request, Next#{matching := Forgotten}, add(within(Left, Request), Request, Next, Found));
follow(_, Request, #{state := State, time := Time} = Trace, Found) ->
    Waiting = [{Message, waiting, Time} || map_get(<<"lists_waiting">>, Request),
        Message <- rmqcluster_replay_departures:all(State)],
    #{parts := Parts} = All = add(Waiting, Request, Trace, Found),
    Facts = maps:merge(maps:with([counts, bytes], All), maps:with([index, time, is_deleted], Trace)),
    {Facts#{is_awaited => is_awaited(Request, Trace), sizes => lists:map(fun erlang:byte_size/1, Parts)}, Parts, Trace}.

until(#{<<"until">> := Until}) -> Until.

is_within(Time, #{<<"since">> := Since, <<"until">> := Until}) -> Since =< Time andalso Time < Until.

within(Departures, Request) -> [Departure || {_, _, Time} = Departure <- Departures, is_within(Time, Request)].

is_awaited(Request, #{state := State, is_deleted := IsDeleted}) ->
    not IsDeleted andalso lists:any(fun({Time, _}) -> is_within(Time, Request) end, rmqcluster_fifo:deliveries(State)).

%% Returns {Trace, Departures}. A replica that was added later begins with the settings of that time, which its queue
%% may not have had at first.
apply_entry(_, _, _, _, #{is_deleted := true} = Trace) -> {Trace, []};
apply_entry(1, _, {_, #{ts := Time}, _}, _, #{time := Created}) when abs(Time - Created) > 60000 ->
    rmqcluster_backup:fail("its replica is younger than its queue", []);
apply_entry(Index, Term, {'$usr', Facts, Command, ReplyMode}, Request, #{version := Version} = Trace) ->
    Time = maps:get(ts, Facts, map_get(time, Trace)),
    Meta = Facts#{index => Index, term => Term, system_time => Time, machine_version => Version, reply_mode => ReplyMode},
    Module = rabbit_fifo:which_module(Version),
    {State, Departures} = rmqcluster_replay_departures:apply_command(Module, Meta, Command, map_get(state, Trace)),
    {matched(Index, Command, Request, Trace#{index := Index, time := Time, state := State}), Departures};
apply_entry(Index, Term, {noop, Facts, New}, Request, #{version := Old} = Trace) when New > Old ->
    apply_entry(Index, Term, {'$usr', Facts, {machine_version, Old, New}, none}, Request, Trace#{version := New});
apply_entry(Index, _, {'$ra_cluster', #{ts := Time}, delete, _}, _, #{state := State} = Trace) ->
    {Trace#{index := Index, time := Time, is_deleted := true},
        [{Message, deleted, Time} || Message <- rmqcluster_replay_departures:all(State)]};
apply_entry(Index, _, _, _, Trace) -> {Trace#{index := Index}, []}.

matched(_, _, #{<<"selector">> := null}, Trace) -> Trace;
matched(Index, Command, #{<<"selector">> := Selector}, #{matching := Matching} = Trace) ->
    HasMessage = is_tuple(Command) andalso lists:member(element(1, Command), [e, enqueue, requeue]),
    case HasMessage andalso rmqcluster_replay:matches(Selector, rabbit_fifo:get_msg_from_cmd(Command)) of
        true -> Trace#{matching := Matching#{Index => true}};
        false -> Trace
    end.

%% Counts the departures by their reason, and adds the wanted ones as one sorted part.
add(Departures, #{<<"reasons">> := Reasons, <<"selector">> := Selector}, Trace, Found) ->
    #{parts := Parts, counts := Counts, bytes := Bytes} = Found,
    #{unseen_to := UnseenTo, matching := Matching} = Trace,
    Codes = maps:from_list([{binary_to_atom(Reason), Code} || {Code, Reason} <- lists:enumerate(0, Reasons)]),
    Wanted = [Departure || {Message, Reason, _} = Departure <- Departures, is_map_key(Reason, Codes),
        Selector =:= null orelse index(Message) =< UnseenTo orelse is_map_key(index(Message), Matching)],
    Rows = lists:sort([<<(index(Message)):48, (map_get(Reason, Codes)), Time:48>> || {Message, Reason, Time} <- Wanted]),
    Count = fun({_, Reason, _}, Sums) -> Sums#{Reason => maps:get(Reason, Sums, 0) + 1} end,
    #{parts => [iolist_to_binary(Rows) || Rows =/= []] ++ Parts, counts => lists:foldl(Count, Counts, Departures),
        bytes => Bytes + lists:sum([rmqcluster_fifo:body_bytes(Message) || {Message, _, _} <- Wanted])}.
