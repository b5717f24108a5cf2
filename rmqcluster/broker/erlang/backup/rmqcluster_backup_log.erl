%% Reads entries of a quorum queue's Raft log as a channel does: the queue's process only says where they are.
%% Unlike a channel, it verifies the checksum of each entry that comes from a file.
-module(rmqcluster_backup_log).
-export([inside/2, entries/2, from_others/2, applied_entries/2]).

answer_ms() -> 10000.

inside(Server, Fun) -> rmqcluster_ra:inside(Server, answer_ms(), Fun).

%% Returns {Term, Entry} by index, for those of these ascending indexes that are in the log, applied, and undamaged.
entries(Server, Indexes) -> element(2, applied_entries(Server, Indexes)).

%% As `entries`, but returns {Applied, Entries}, with the last index that this replica has applied.
applied_entries(Server, Indexes) ->
    {Applied, {read_plan, Directory, InMemory, InFiles}} = inside(Server, fun(_, State, _) ->
        #{last_applied := Last, log := Log} = State,
        Wanted = [Index || Index <- Indexes, Index =< Last],
        {Last, ra_log:partial_read(Wanted, Log, fun(_, Term, Entry) -> {Term, Entry} end)}
    end),
    {Applied, lists:foldl(fun(Place, Entries) -> from_file(Directory, Place, Entries) end, InMemory, InFiles)}.

%% RabbitMQ 4.3 has swapped the two halves of a place.
from_file(Directory, {File, Indexes}, Entries) when is_binary(File) -> from_file(Directory, File, Indexes, Entries);
from_file(Directory, {Indexes, File}, Entries) -> from_file(Directory, File, Indexes, Entries).

from_file(Directory, File, Indexes, Entries) ->
    Read = fun() ->
        Options = #{mode => read, access_pattern => sequential},
        {ok, Segment} = ra_log_segment:open(filename:join(Directory, File), Options),
        maps:from_list(lists:append([from_segment(Segment, Run) || Run <- runs(lists:sort(Indexes))]))
    end,
    try maps:merge(Entries, rmqcluster_backup_cut:apart(Read)) catch
        error:{erpc, timeout} -> rmqcluster_backup:fail("its disk does not answer", []);
        error:{exception, {badmatch, {error, Reason}}, _} when Reason =:= emfile; Reason =:= enfile ->
            rmqcluster_backup:fail("its log cannot be opened: ~s", [file:format_error(Reason)]);
        error:_ -> Entries
    end.

from_segment(Segment, {First, Last}) ->
    Add = fun({Index, Term, Entry}, Entries) -> [{Index, {Term, Entry}} | Entries] end,
    try ra_log_segment:fold(Segment, First, Last, fun erlang:binary_to_term/1, Add, []) catch
        _:_ when First =:= Last -> [];
        _:_ -> lists:append([from_segment(Segment, {Index, Index}) || Index <- lists:seq(First, Last)])
    end.

%% Returns {First, Last} for each run of consecutive indexes.
runs([]) -> [];
runs([Index | Indexes]) ->
    case runs(Indexes) of
        [{First, Last} | Runs] when First =:= Index + 1 -> [{Index, Last} | Runs];
        Runs -> [{Index, Index} | Runs]
    end.

%% Asks the other replicas for entries. Returns {IsFinal, Entries}: IsFinal is false if one could not be asked for all.
from_others(Server, Indexes) ->
    Others = [Id || {_, Node} = Id <- inside(Server, fun(_, #{cluster := Cluster}, _) -> maps:keys(Cluster) end),
        Node =/= node()],
    Ask = fun({Name, Node}, {IsFinal, Entries}) ->
        Missing = [Index || Index <- Indexes, not is_map_key(Index, Entries)],
        Arguments = [Name, Missing],
        try Missing =/= [] andalso erpc:call(Node, rmqcluster_backup_log, applied_entries, Arguments, answer_ms()) of
            false -> {IsFinal, Entries};
            {Applied, Found} -> {IsFinal andalso Applied >= lists:last(Missing), maps:merge(Entries, Found)}
        catch _:_ -> {false, Entries}
        end
    end,
    lists:foldl(Ask, {true, #{}}, Others).
