%% Reads the messages of a quorum queue from its leader's Raft log. Nothing is delivered, and nothing is written.
%%
%% A listing has a row for each message that no earlier cut has read, in the order of the log: its index, the size of
%% its body, and its lane (see held.py). It is a binary, so that millions of rows cost little.
%%
%% The margin is the part of the log between the listing and the mark. The log soon drops what was consumed, so a reader
%% takes the margin, and a short listing's entries, into memory at once. An entry that is gone by then has vanished.
-module(rmqcluster_backup_quorum).
-export([locate/0, list/1, follow/1, mark/1, read/1, replicas/1]).
-import(rmqcluster_backup, [fail/2]).
-import(rmqcluster_backup_log, [entries/2, inside/2]).
-import(rmqcluster_fifo, [index/1, body_bytes/1]).

answer_ms() -> 10000.
row_bytes() -> 11.
irregular_lane() -> 255.
%% The limits of one read of the log. The first is small, since nothing tells the size of the messages' headers.
first_count() -> 16.
read_count() -> 1000.
read_bytes() -> 4 * 1024 * 1024.
%% A listing of at most this many rows is read ahead.
short_rows() -> 4000.

%% Returns the queue's Ra servers that are on running members, the last known leader first.
replicas(Q) ->
    {Server, Leader} = amqqueue:get_pid(Q),
    Members = case amqqueue:get_type_state(Q) of
        #{nodes := #{} = Ids} -> maps:keys(Ids);  % since RabbitMQ 4.3
        #{nodes := Nodes} -> Nodes
    end,
    case [{Server, Node} || Node <- [Leader | Members -- [Leader]], lists:member(Node, [node() | nodes()])] of
        [] -> fail("its members are down", []);
        Servers -> Servers
    end.

locate() ->
    Registered = ra_directory:list_registered(quorum_queues),
    [[Name, replica(Id), rank(Name)] || {Name, Id} <- Registered, is_pid(whereis(Name))].

replica(Id) -> erlang:crc32(Id).

rank(Name) -> case ra:key_metrics({Name, node()}) of #{state := leader, term := Term} -> Term; _ -> null end.

%% Returns {Listing, Reader}. A queue that `is_new` was declared during the cut, so all of its log is margin.
list(#{<<"id">> := Id, <<"is_new">> := IsNew} = Job) ->
    Name = binary_to_existing_atom(Id),
    %% A queue that is declared again has the same name, but another process.
    Server = case whereis(Name) of undefined -> fail("its leader has stopped", []); Pid -> Pid end,
    Known = known(Server, Job),
    #{applied := Applied} = Seen = inside(Server, fun(_, State, _) -> look(State, Known, IsNew) end),
    {Listing, Rows} = listing(Server, Seen),
    IsAhead = byte_size(Rows) =< short_rows() * row_bytes() andalso rmqcluster_backup_cut:reserve(bodies(Rows)),
    {Listing#{replica => replica(map_get(id, Seen)), read_to => Applied},
        #{name => Name, server => Server, rows => Rows, is_ahead => IsAhead, listed => [], margin => [],
            reached => Applied, count => first_count(), has_vanished => false}}.

bodies(Rows) -> lists:sum([Size || <<_:48, Size:32, _>> <= Rows]).

%% Returns what an earlier cut has read, or `none` if that was of another history: an entry at its end has changed.
known(_, #{<<"bookmark">> := <<>>}) -> none;
known(Server, #{<<"bookmark">> := Bookmark, <<"read_to">> := ReadTo, <<"replicas">> := Replicas}) ->
    [Layout, Applied, Stamp, Ends] = rabbit_json:decode(Bookmark),
    IsSame = Stamp =:= null orelse is_at(Server, Applied) orelse lists:member(stamp(Server, Applied), [Stamp, null]),
    case IsSame of
        true -> #{replicas => Replicas, read_to => ReadTo, layout => Layout, applied => Applied,
            ends => maps:from_list([{Lane, End} || [Lane, End] <- Ends])};
        false -> none
    end.

is_at(Server, Index) -> inside(Server, fun(_, #{last_applied := Applied}, _) -> Applied =:= Index end).

%% Returns a hash of an entry's term and time, or null if the log no longer has it.
stamp(Server, Index) ->
    case entries(Server, [Index]) of
        #{Index := {Term, Entry}} -> erlang:phash2({Term, [Time || #{ts := Time} <- [element(2, Entry)]]});
        _ -> null
    end.

%% Looks at the queue's state. This holds up the queue, so it walks only what is new, and builds no long list.
look(State, _, true) -> #{id => ra_server:uid(State), applied => 0, is_new => true};
look(#{machine_state := Machine, last_applied := Applied} = State, Known, false) ->
    Id = ra_server:uid(State),
    IsKnown = Known =/= none andalso lists:member(replica(Id), map_get(replicas, Known))
        andalso map_get(applied, Known) =< Applied,
    case IsKnown andalso map_get(read_to, Known) =:= Applied of
        true -> #{id => Id, applied => Applied, is_unchanged => true};
        false ->
            #{layout := Layout, lanes := Lanes, irregular := Irregular} = Messages = rmqcluster_fifo:messages(Machine),
            Continues = IsKnown andalso map_get(layout, Known) =:= atom_to_binary(Layout),
            {After, Ends} = if Continues -> {map_get(read_to, Known), map_get(ends, Known)}; true -> {0, #{}} end,
            (maps:with([layout, ready, total], Messages))#{id => Id, applied => Applied, continues => Continues,
                read_to => After, has_consumers => rmqcluster_fifo:has_consumers(Machine),
                lanes => [lane(Lane, After, Ends) || Lane <- Lanes],
                irregular => lists:map(fun irregular_rows/1, Irregular)}
    end.

%% Returns {Lane, Head, End, Runs}: the first index, the last one of the front list, and unsorted runs of the new rows.
%% A front list only shrinks, so one whose End is known and was read has nothing new.
lane({Lane, Back, [First | _] = Front}, After, Ends) ->
    Head = index(First),
    {End, FrontRows} = case Ends of
        #{Lane := Last} when Head =< Last, Last =< After -> {Last, <<>>};
        _ -> front_rows(Front, Lane, After, Head, <<>>)
    end,
    {Lane, Head, End, [FrontRows, back_rows(Back, Lane, After, <<>>)]}.

front_rows([], _, _, Last, Rows) -> {Last, Rows};
front_rows([Message | Rest], Lane, After, _, Rows) ->
    case index(Message) of
        Index when Index > After -> front_rows(Rest, Lane, After, Index, append(Rows, Message, Lane));
        Index -> front_rows(Rest, Lane, After, Index, Rows)
    end.

back_rows([], _, _, Rows) -> Rows;
back_rows([Message | Rest], Lane, After, Rows) ->
    case index(Message) > After of
        true -> back_rows(Rest, Lane, After, append(Rows, Message, Lane));
        false -> Rows
    end.

append(Rows, Message, Lane) -> <<Rows/binary, (index(Message)):48, (body_bytes(Message)):32, Lane>>.

irregular_rows(Messages) ->
    lists:foldl(fun(Message, Rows) -> append(Rows, Message, irregular_lane()) end, <<>>, Messages).

%% Returns {Listing, Rows}. `unlisted` is how many more messages the queue claims to have, which shows a state that this
%% module does not understand.
listing(_, #{is_unchanged := true}) -> {#{is_unchanged => true}, <<>>};
listing(_, #{is_new := true}) ->
    {#{continues => false, heads => [], irregular => [], messages => 0, unread => 0, unlisted => 0, bookmark => <<>>},
        <<>>};
listing(Server, #{lanes := Lanes, read_to := After, applied := Applied, total := Total} = Seen) ->
    Irregular = merged(map_get(irregular, Seen)),
    Unread = << <<Index:48, Facts:40>> || <<Index:48, Facts:40>> <= Irregular, Index > After >>,
    Rows = merged([Unread | [Run || {_, _, _, Runs} <- Lanes, Run <- Runs]]),
    Count = case After of
        0 -> byte_size(Rows) div row_bytes();
        _ -> map_get(ready, Seen) + byte_size(Irregular) div row_bytes()
    end,
    Bookmark = [map_get(layout, Seen), Applied, stamp(Server, Applied), [[Lane, End] || {Lane, _, End, _} <- Lanes]],
    Listing = #{heads => [[Lane, Head] || {Lane, Head, _, _} <- Lanes], irregular => indexes(Irregular),
        messages => Count, unread => byte_size(Rows) div row_bytes(), unlisted => max(0, Total - Count),
        bookmark => iolist_to_binary(rabbit_json:encode(Bookmark))},
    {maps:merge(maps:with([continues, has_consumers], Seen), Listing), Rows}.

indexes(Rows) -> [Index || <<Index:48, _:40>> <= Rows].

%% Reads ahead what the queue has applied by now, as far as there is room.
follow(Reader) -> read_ahead(Reader, applied(Reader)).

applied(#{name := Name}) -> maps:get(last_applied, ra:key_metrics({Name, node()}), 0).

read_ahead(#{rows := Rows, is_ahead := IsAhead, reached := Reached} = Reader, End) ->
    case rmqcluster_backup_cut:has_room() of
        true when IsAhead, Rows =/= <<>> ->
            {_, #{rows := Rest}} = Next = next_listed(Reader),
            read_ahead(kept(listed, Next, bodies(binary:part(Rows, 0, byte_size(Rows) - byte_size(Rest)))), End);
        true when Reached < End -> read_ahead(kept(margin, next_in_margin(Reader, End), 0), End);
        _ -> Reader
    end.

kept(Key, {Found, Reader}, ReservedBytes) ->
    rmqcluster_backup_cut:charge(erlang:external_size(Found) - ReservedBytes),
    Reader#{Key := [Found | map_get(Key, Reader)]}.

%% Fixes the margin's end behind every command that has reached the leader. RabbitMQ's at-most-once dead letters are
%% among them, for which nobody awaits a confirm. The query then proves that no other leader has confirmed anything.
mark(#{name := Name, server := Server} = Reader) ->
    {Term, End} = log_end(Server, none),
    Followed = read_ahead(Reader, min(End, applied(Reader))),
    case ra:consistent_query({Name, node()}, {erlang, is_tuple, []}, answer_ms()) of
        {ok, _, {_, Node}} when Node =:= node() -> ok;
        {ok, _, _} -> fail("its leader has changed", []);
        _ -> fail("it has no majority", [])
    end,
    IsApplied = fun() ->
        case inside(Server, fun(_, State, _) -> maps:with([current_term, last_applied], State) end) of
            #{current_term := Term, last_applied := Applied} -> Applied >= End;
            _ -> fail("its leader has changed", [])
        end
    end,
    rmqcluster_backup_cut:await(IsApplied, "its newest messages have no majority"),
    (read_ahead(Followed, End))#{'end' => End}.

%% Returns {Term, LastIndex} once the leader has logged the waiting commands up to the number Awaited.
log_end(Server, Awaited) ->
    Look = fun(Role, #{current_term := Term, log := Log}, {ra_ets_queue, _, Received, Waiting, _}) ->
        {Role, Received, Waiting, {Term, element(1, ra_log:last_index_term(Log))}}
    end,
    case inside(Server, Look) of
        {leader, Received, Waiting, End} when Waiting =:= 0; Received - Waiting >= Awaited -> End;
        {leader, Received, _, _} -> log_end(Server, min(Received, Awaited));  % Every number is less than `none`.
        _ -> fail("its leader has changed", [])
    end.

%% Sends the listed messages, and then those of the margin.
read(#{listed := Listed, margin := Margin, 'end' := End} = Reader) ->
    lists:foreach(fun add/1, lists:reverse(Listed)),
    AfterListed = read_listed(Reader#{listed := []}),
    rmqcluster_backup_cut:begin_parts(in_motion),
    lists:foreach(fun add/1, lists:reverse(Margin)),
    maps:with([has_vanished], read_margin(AfterListed, End)).

read_listed(#{rows := <<>>} = Reader) -> Reader;
read_listed(Reader) -> read_listed(added(next_listed(Reader))).

read_margin(#{reached := Reached} = Reader, End) when Reached >= End -> Reader;
read_margin(Reader, End) -> read_margin(added(next_in_margin(Reader, End)), End).

added({Found, Reader}) ->
    add(Found),
    rmqcluster_backup:keep_alive(),
    Reader.

add(Found) ->
    lists:foreach(fun
        ({Index, Lane, damaged}) -> rmqcluster_backup_cut:add_damage(Index, Lane, 1);
        ({Index, Lane, Command}) ->
            %% A message that cannot be encoded must not cost those behind it.
            try rmqcluster_backup_records:of_message(message(Command)) of
                Record -> rmqcluster_backup_cut:add({Index, Index, Lane, 1}, Record)
            catch error:_ -> rmqcluster_backup_cut:add_damage(Index, Lane, 1)
            end
    end, Found).

message(Command) ->
    case erlang:function_exported(rabbit_fifo, get_msg_from_cmd, 1) of
        true -> rabbit_fifo:get_msg_from_cmd(Command);
        false -> rabbit_fifo:get_msg(Command)
    end.

%% Returns {Found, Reader} for the next rows. Found has {Index, Lane, Command}, where Command may be `damaged`.
next_listed(#{server := Server, rows := Rows, count := Count} = Reader) ->
    {Taken, Rest} = take(Rows, Count, read_bytes(), []),
    Entries = listed_entries(Server, Taken, 3),
    Found = [{Index, Lane, command(map_get(Index, Entries))} || {Index, Lane} <- Taken, is_map_key(Index, Entries)],
    {Found, advanced(Reader#{rows := Rest}, length(Taken), Entries)}.

command({_, {'$usr', _, Command, _}}) -> Command;
command(damaged) -> damaged.

take(<<Index:48, Size:32, Lane, Rest/binary>>, Count, Bytes, Taken) when Count > 0, Bytes > 0 ->
    take(Rest, Count - 1, Bytes - Size, [{Index, Lane} | Taken]);
take(Rest, _, _, Taken) -> {lists:reverse(Taken), Rest}.

%% As `next_listed`, for the margin. It leaves out a command that moves a returned message to the log's end, since that
%% message was listed or has entered the margin before.
next_in_margin(#{server := Server, reached := Reached, count := Count} = Reader, End) ->
    Indexes = lists:seq(Reached + 1, min(End, Reached + Count)),
    Entries = entries(Server, Indexes),
    Found = [{Index, irregular_lane(), Command} || Index <- Indexes,
        #{Index := {_, {'$usr', _, Command, _}}} <- [Entries], is_tuple(Command),
        lists:member(element(1, Command), [e, enqueue])],
    {Found, advanced(Reader#{reached := lists:last(Indexes)}, length(Indexes), Entries)}.

%% Notes whether entries have vanished, and fits the next read's count to the size of these.
advanced(#{count := Count, has_vanished := HasVanished} = Reader, Wanted, Entries) ->
    Fitting = Wanted * read_bytes() div erlang:external_size(Entries),
    Reader#{count := max(1, lists:min([Fitting, 4 * Count, read_count()])),
        has_vanished := HasVanished orelse map_size(Entries) < Wanted}.

%% Returns the entries of these rows, except those that have vanished. One that cannot be read, while its message is
%% still in the queue, may just have been moved by a compaction. Otherwise it comes from another replica, or is damaged.
listed_entries(Server, Rows, Tries) ->
    Read = entries(Server, [Index || {Index, _} <- Rows]),
    maps:merge(Read, case still_held(Server, [Row || {Index, _} = Row <- Rows, not is_map_key(Index, Read)]) of
        [] -> #{};
        Held when Tries > 0 -> timer:sleep(10), listed_entries(Server, Held, Tries - 1);
        Held -> from_others(Server, Held)
    end).

from_others(Server, Rows) ->
    {IsFinal, Read} = rmqcluster_backup_log:from_others(Server, [Index || {Index, _} <- Rows]),
    Damaged = [Index || {Index, _} <- still_held(Server, Rows), not is_map_key(Index, Read)],
    Damaged =:= [] orelse IsFinal orelse fail("its leader's log is damaged, and another replica does not answer", []),
    mark_if_altered(Server, [Row || {Index, _} = Row <- Rows, is_map_key(Index, Read)]),
    maps:merge(Read, maps:from_keys(Damaged, damaged)).

%% Another replica has had the entries of these rows, so this one can be rebuilt if it still cannot read them.
mark_if_altered(Server, Rows) ->
    Read = entries(Server, [Index || {Index, _} <- Rows]),
    case still_held(Server, [Row || {Index, _} = Row <- Rows, not is_map_key(Index, Read)]) of
        [] -> ok;
        [{First, _} | _] ->
            rmqcluster_altered:mark_replica(inside(Server, fun(_, State, _) -> ra_server:uid(State) end), First)
    end.

still_held(_, []) -> [];
still_held(Server, Rows) ->
    inside(Server, fun(_, #{machine_state := Machine}, _) ->
        #{lanes := Lanes, irregular := Irregular} = rmqcluster_fifo:messages(Machine),
        Heads = maps:from_list([{Lane, index(First)} || {Lane, _, [First | _]} <- Lanes]),
        Wanted = maps:from_list(Rows),
        Held = [index(Message) || List <- Irregular, Message <- List, is_map_key(index(Message), Wanted)],
        InLanes = [Index || {Index, Lane} <- Rows, is_map_key(Lane, Heads), Index >= map_get(Lane, Heads)],
        lists:sort(maps:to_list(maps:with(Held ++ InLanes, Wanted)))
    end).

merged(Runs) ->
    ShortestFirst = lists:sort(fun(A, B) -> byte_size(A) =< byte_size(B) end, lists:map(fun sorted/1, Runs)),
    lists:foldl(fun merge/2, <<>>, ShortestFirst).

%% Sorts a run. The long ones are in order already, or in reverse order, and need no list.
sorted(Run) ->
    case is_ascending(Run, 0) of
        true -> Run;
        false ->
            Reversed = reversed(Run, byte_size(Run), <<>>),
            case is_ascending(Reversed, 0) of
                true -> Reversed;
                false -> iolist_to_binary(lists:sort([Row || <<Row:11/binary>> <= Run]))
            end
    end.

is_ascending(<<Index:48, _:40, Rest/binary>>, Previous) -> Index > Previous andalso is_ascending(Rest, Index);
is_ascending(<<>>, _) -> true.

reversed(_, 0, Rows) -> Rows;
reversed(Run, End, Rows) ->
    Start = End - row_bytes(),
    reversed(Run, Start, <<Rows/binary, (binary:part(Run, Start, row_bytes()))/binary>>).

merge(Left, Right) -> merge(Left, Right, <<>>).

merge(<<>>, Right, <<>>) -> Right;
merge(Left, <<>>, <<>>) -> Left;
merge(<<Index:48, Facts:40, Left/binary>>, <<Other:48, _/binary>> = Right, Rows) when Index =< Other ->
    merge(Left, Right, <<Rows/binary, Index:48, Facts:40>>);
merge(<<_, _/binary>> = Left, <<Index:48, Facts:40, Right/binary>>, Rows) ->
    merge(Left, Right, <<Rows/binary, Index:48, Facts:40>>);
merge(Left, Right, Rows) -> <<Rows/binary, Left/binary, Right/binary>>.
