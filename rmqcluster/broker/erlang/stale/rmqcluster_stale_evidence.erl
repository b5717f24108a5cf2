%% Finds this broker's stale replicas: those of a quorum queue that was deleted, and declared again under its name.
%% It only reads, and none of the replicas has to run.
%%
%% Before RabbitMQ 4.3, nothing identifies a queue but its name. The evidence is therefore in the replicas' files:
%% - `config` says when the replica was made. A *founder* was made as a voter, and not added later. The founders of one
%%   declaration are made together, by one clock. But a member that has missed the declaration makes its founder when it
%%   next boots, so one younger founder proves nothing.
%% - The first entry of the log has the time of the queue's first election. It is lost with the first snapshot.
%%
%% Other members call births/0 and describe/1, and may run another release: only add to what these return.
-module(rmqcluster_stale_evidence).
-export([new_cache/0, survey/2, resource/1, births/0, describe/1]).
-export([verdict/2]).  % for a test

together_ms() -> 100.  % the founders of one declaration are made within this time, unless their broker stalls
stall_ms() -> 2000.  % allows for such a stall, where only the times are evidence

%% Creates the table that keeps what was read from each `config`, in a process that lasts.
new_cache() -> spawn(fun() -> ets:new(rmqcluster_births, [named_table, public]), timer:sleep(infinity) end).

%% Compares the replicas here with those on Peers. Returns {Findings, Answering}: the peers that answered, and for each
%% replica {RaName, UId, Verdict}. A verdict is that of verdict/2, or `alone` if none of them has such a replica.
survey(Peers, TimeoutMs) ->
    Own = replicas(),
    Answers = ask(Peers, births, [], TimeoutMs),
    Suspects = [{RaName, UId} || {RaName, UId, #{made := Made}} <- Own, has_younger_founder(RaName, Made, Answers)],
    Asked = [Peer || Suspects =/= [], {Peer, _, _} <- Answers],
    Described = ask(Asked, describe, [Suspects], TimeoutMs),
    IsSuspect = maps:from_list(Suspects),
    Judge = fun
        (RaName, UId, Birth) when is_map_key(RaName, IsSuspect) ->
            Others = [Other#{skew => Skew} || {_, Skew, #{RaName := Other}} <- Described],
            verdict(maps:merge(Birth, log(UId)), Others);
        (RaName, _, _) ->
            case [Peer || {Peer, _, Births} <- Answers, Births =:= unknown orelse is_map_key(RaName, Births)] of
                [] -> alone;
                _ -> none
            end
    end,
    Answering = [Peer || {Peer, _, _} <- case Suspects of [] -> Answers; _ -> Described end],
    {[{RaName, UId, Judge(RaName, UId, Birth)} || {RaName, UId, Birth} <- Own], Answering}.

has_younger_founder(RaName, Made, Answers) ->
    [Peer || {Peer, _, #{RaName := #{is_founder := true, made := Later}}} <- Answers, Later > Made + together_ms()]
        =/= [].

%% Returns {Peer, Skew, Answer} for each peer that answers. Its clock differs from this one by at least Skew.
%% A peer of an earlier release answers `unknown`, since waiting for it would not help.
ask(Peers, Function, Arguments, TimeoutMs) ->
    Before = now_ms(),
    Replies = [case Reply of {error, {exception, undef, _}} -> {ok, {Before, unknown}}; _ -> Reply end
        || Reply <- erpc:multicall(Peers, rmqcluster_stale_evidence, Function, Arguments, TimeoutMs)],
    After = now_ms(),
    [{Peer, lists:max([0, Before - Time, Time - After]), Answer}
        || {Peer, {ok, {Time, Answer}}} <- lists:zip(Peers, Replies)].

%% Judges a replica by those of the same name on other members. Returns `none` without evidence that it is stale, and
%% otherwise {stale, Evidence, HasMajority}. HasMajority says that the new queue runs without this replica.
verdict(Own, Others) ->
    case has_log(Own) andalso not lists:any(fun(Other) -> is_same_queue(Own, Other) end, Others)
        andalso evidence(Own, [Other || #{is_founder := true} = Other <- Others, has_log(Other)]) of
        false -> none;
        Evidence -> {stale, Evidence, is_majority([Other || #{runs := true} = Other <- Others])}
    end.

%% Returns the strongest evidence that the queue of these founders was declared after Own was made, or false.
evidence(Own, Founders) ->
    Younger = [Other || Other <- Founders, is_younger(Other, Own, together_ms())],
    %% The broker that added a replica may have had a wrong clock, so the queue itself has to disown such a replica.
    MuchYounger = [Other || Other <- Younger, is_younger(Other, Own, stall_ms()),
        maps:get(is_founder, Own) orelse maps:get(lists_asker, Other) =:= false],
    Tests = [
        {other_log, lists:any(fun(Other) -> begins_differently(Own, Other) end, Younger)},
        {younger_log, lists:any(fun saw_first_election/1, MuchYounger)},
        {younger_majority, lists:any(fun(Other) -> is_majority(made_with(Other, MuchYounger)) end, MuchYounger)}],
    hd([Evidence || {Evidence, true} <- Tests] ++ [false]).

%% A replica without a log is as good as a new one.
has_log(#{first := First, has_snapshot := HasSnapshot}) -> First =/= none orelse HasSnapshot.

is_same_queue(#{first := {_, _} = First}, #{first := First}) -> true;
is_same_queue(_, #{lists_asker := ListsAsker}) -> ListsAsker =:= true.

%% Raft never has two entries with the same index and term.
begins_differently(#{first := {Term, Time}}, #{first := {Term, OtherTime}}) -> Time =/= OtherTime;
begins_differently(_, _) -> false.

%% Tells whether the founder is as old as its log, unlike one that was made at a later boot.
saw_first_election(#{first := {_, Time}, made := Made, skew := Skew}) -> Made =< Time + Skew + together_ms();
saw_first_election(_) -> false.

is_younger(#{made := Later, skew := Skew}, #{made := Made}, MarginMs) -> Later > Made + Skew + MarginMs.

made_with(#{made := Made}, Replicas) ->
    [Replica || Replica <- Replicas, abs(maps:get(made, Replica) - Made) =< together_ms()].

is_majority([]) -> false;
is_majority(Replicas) -> 2 * length(Replicas) > lists:max([Size || #{size := Size} <- Replicas]).

%% Returns this broker's time, and the birth of each of its replicas by name.
births() -> {now_ms(), maps:from_list([{RaName, Birth} || {RaName, _, Birth} <- replicas()])}.

%% Takes {RaName, UId} of the caller's replicas. Returns this broker's time, and all evidence of its own by name.
describe(Suspects) ->
    {Time, Births} = births(),
    Describe = fun(RaName, AskerUId, Birth) ->
        Log = log(ra_directory:uid_of(quorum_queues, RaName)),
        (maps:merge(Birth, Log))#{runs => is_pid(whereis(RaName)), lists_asker => lists_added(RaName, AskerUId)}
    end,
    {Time, maps:from_list([{RaName, Describe(RaName, UId, Birth)}
        || {RaName, UId} <- Suspects, #{RaName := Birth} <- [Births]])}.

%% Tells whether the replica with this id was added to the queue. Returns `unknown` if the replica here does not answer.
lists_added(RaName, UId) ->
    try ra:member_overview({RaName, node()}, 200) of
        {ok, #{cluster := Members}, _} ->
            lists:member(UId, [Listed || #{voter_status := #{uid := Listed}} <- maps:values(Members)]);
        _ -> unknown
    catch _:_ -> unknown
    end.

%% Returns {RaName, UId, Birth} for each replica whose `config` can be read.
replicas() ->
    Registered = ra_directory:list_registered(quorum_queues),
    Cached = maps:from_list(ets:tab2list(rmqcluster_births)),
    [ets:delete(rmqcluster_births, UId) || UId <- maps:keys(maps:without([Kept || {_, Kept} <- Registered], Cached))],
    [{RaName, UId, Birth} || {RaName, UId} <- Registered,
        Birth <- case Cached of #{UId := Known} -> [Known]; _ -> read_birth(UId) end].

%% Returns a list with the replica's birth, or [] if its `config` is not understood.
read_birth(UId) ->
    case config(UId) of
        #{id := Id, initial_members := Members, machine := {module, rabbit_fifo, #{created := Made}}} = Config ->
            IsFounder = maps:get(membership, Config, voter) =:= voter andalso lists:member(Id, Members),
            Birth = #{made => Made, is_founder => IsFounder, size => length(lists:usort([Id | Members]))},
            ets:insert(rmqcluster_births, {UId, Birth}),
            [Birth];
        _ -> []
    end.

%% Returns the name of the queue that the replica with this id belongs to.
resource(UId) ->
    #{machine := {module, rabbit_fifo, #{queue_resource := Resource}}} = config(UId),
    Resource.

config(UId) ->
    try ra_log:read_config(directory(UId)) of {ok, Config} -> Config; _ -> none catch _:_ -> none end.

%% Returns the {Term, Time} of the log's first entry, or `none`, and whether there is a snapshot.
log(UId) ->
    %% Ra moves entries from memory to segments, so they are looked for in that order.
    First = case first_entry(fun in_memory/1, UId) of
        none -> first_entry(fun in_segment/1, UId);
        InMemory -> InMemory
    end,
    #{first => First, has_snapshot => filelib:wildcard("snapshots/*/snapshot.dat", directory(UId)) =/= []}.

first_entry(Read, UId) ->
    try Read(UId) of {1, Term, {noop, #{ts := Time}, _}} -> {Term, Time}; _ -> none catch _:_ -> none end.

in_memory(UId) ->
    lists:last([Entry || Row <- ets:lookup(ra_log_open_mem_tables, UId),
        Entry <- ets:lookup(element(tuple_size(Row), Row), 1)]).

%% Reads entry 1 from the oldest segment, where a placeholder may precede it. broker/node/raft_files.py has the format.
in_segment(UId) ->
    Oldest = lists:min(filelib:wildcard("*.segment", directory(UId))),
    {ok, File} = file:open(filename:join(directory(UId), Oldest), [read, raw, binary]),
    try
        {ok, <<"RASG", Version:16, _:16, Records/binary>>} = file:read(File, 128),
        OffsetBits = maps:get(Version, #{1 => 32, 2 => 64}),
        [{Term, Offset, Length} | _] = [{OfTerm, At, Bytes}
            || <<Index:64, OfTerm:64, At:OffsetBits, Bytes:32, _:32>> <= Records, Index =:= 1],
        {ok, Command} = file:pread(File, Offset, Length),
        {1, Term, binary_to_term(Command)}
    after
        file:close(File)
    end.

directory(UId) -> unicode:characters_to_list(ra_env:server_data_dir(quorum_queues, UId)).
now_ms() -> erlang:system_time(millisecond).
