%% Reads the messages of a quorum queue from its leader's Raft log. Nothing is delivered, and nothing is written.
%%
%% A listing has a row for each message that the queue holds in any way, in the order of the log: its index, the size of
%% its body, and whether a consumer has returned it. It is a binary, so that millions of rows cost little.
%%
%% The cut is the last index that was applied when the read began. An entry vanishes from the log after its message has
%% left the queue, but also after a queue without a delivery limit has moved a returned message to the log's end. So
%% once an entry has vanished, the queue is listed again, and the moved messages beyond the cut are read too.
-module(rmqcluster_backup_quorum).
-export([read/2, replicas/1]).
-import(rmqcluster_backup, [batch_bytes/0, batch_messages/0, fail/2]).
-import(rmqcluster_fifo, [index/1, body_bytes/1, returns/1]).

answer_ms() -> 20000.
row_bytes() -> 11.
tries() -> 20.

%% Sends the messages after the index `after`, or only the dead letters among them. `cut` is null unless this continues
%% a read that has broken off. If another member leads the queue, it only returns that member.
read(Q, #{<<"after">> := After, <<"cut">> := GivenCut, <<"only_dead_letters">> := OnlyDeadLetters}) ->
    %% Once the leader has answered this, its state has every message that was confirmed before.
    case ra:consistent_query(hd(replicas(Q)), {erlang, is_tuple, []}, answer_ms()) of
        {ok, _, {Server, Node}} when Node =:= node() ->
            #{applied := Applied, rows := Rows} = Listing = listing(Server, After),
            Cut = case GivenCut of null -> Applied; _ -> GivenCut end,
            Reader = #{server => Server, cut => Cut, only_dead_letters => OnlyDeadLetters},
            send_rows(Rows, Reader, After, 16, tries()),
            (maps:with([dead_letters, unlisted], Listing))#{cut => Cut};
        {ok, _, {_, Node}} -> #{leader => Node};
        _ -> fail("it has no leader", [])
    end.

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

%% Sends these rows' messages in batches of at most Count. After is the index up to which all is done.
send_rows(Rows, #{server := Server, cut := Cut} = Reader, After, Count, Tries) ->
    case take(Rows, Cut, Count, batch_bytes(), []) of
        {[], _} -> ok;
        {Indexes, Rest} ->
            case commands(Server, Indexes) of
                {ok, Commands} ->
                    Bytes = send_commands(Commands, Reader, lists:last(Indexes)),
                    %% A row's size lacks the headers, so the next batch is also limited by what this one came to.
                    Fitting = length(Indexes) * batch_bytes() div max(1, Bytes),
                    Next = max(1, lists:min([Fitting, 4 * Count, batch_messages()])),
                    send_rows(Rest, Reader, lists:last(Indexes), Next, tries());
                {error, Reason} when Tries =:= 0 -> fail("its log cannot be read: ~0tP", [Reason, 8]);
                {error, _} ->
                    rmqcluster_backup:keep_alive(),
                    timer:sleep(20 * (tries() - Tries)),
                    send_rows(map_get(rows, listing(Server, After)), Reader, After, Count, Tries - 1)
            end
    end.

%% Takes the indexes of one batch from the rows. Beyond the cut, only a returned message may have been moved.
take(<<Index:48, _:32, 0, Rest/binary>>, Cut, Count, Bytes, Taken) when Index > Cut ->
    take(Rest, Cut, Count, Bytes, Taken);
take(<<Index:48, Size:32, _, Rest/binary>>, Cut, Count, Bytes, Taken) when Count > 0, Bytes > 0 ->
    take(Rest, Cut, Count - 1, Bytes - Size, [Index | Taken]);
take(Rest, _, _, _, Taken) -> {lists:reverse(Taken), Rest}.

%% Sends the wanted messages of these commands as one batch, and returns the size of all.
send_commands(Commands, #{cut := Cut, only_dead_letters := OnlyDeadLetters}, Last) ->
    Messages = [{Index =< Cut orelse element(1, Command) =:= requeue, message(Command)}
        || {Index, Command} <- Commands],
    Records = [rmqcluster_backup_records:of_message(Message) || {true, Message} <- Messages,
        not OnlyDeadLetters orelse mc:get_annotation(deaths, Message) =/= undefined],
    rmqcluster_backup:send_batch(#{messages => length(Records), 'after' => Last, cut => Cut}, Records),
    lists:sum([erlang:external_size(Message) || {_, Message} <- Messages]).

message(Command) ->
    case erlang:function_exported(rabbit_fifo, get_msg_from_cmd, 1) of
        true -> rabbit_fifo:get_msg_from_cmd(Command);
        false -> rabbit_fifo:get_msg(Command)
    end.

%% Reads log entries as a channel does: the queue's process only says where they are.
commands(Server, Indexes) ->
    Plan = inside(Server, fun(State) -> ra_server:log_partial_read(Indexes, State) end),
    Files = ra_flru:new(1, fun({_, Segment}) -> ra_log_segment:close(Segment) end),
    try
        %% A process of its own closes the files, however the read ends.
        Entries = erpc:call(node(), fun() -> element(1, ra_log_read_plan:execute(Plan, Files)) end, answer_ms()),
        {ok, [{Index, map_get(Index, Entries)} || Index <- Indexes]}
    catch _:Reason -> {error, Reason}
    end.

%% Returns what Fun makes of the Ra server's state. Fun runs in the server's process, so the state is not copied.
%% The result comes back as an exception, which also makes sure that `replace_state` replaces nothing.
inside(Server, Fun) ->
    try sys:replace_state(Server, fun({_, Data}) -> throw({result, Fun(element(3, Data))}) end, answer_ms())
    catch error:{callback_failed, _, {throw, {result, Result}}} -> Result
    end.

%% Lists the messages after an index. `unlisted` is how many more the queue claims to have, which shows a state that
%% this module does not understand. `dead_letters` tells whether the queue passes dead letters on.
listing(Server, After) ->
    #{runs := Runs, total := Total} = Listing = inside(Server, fun(State) -> runs(State, After) end),
    Rows = lists:foldl(fun merge/2, <<>>, lists:sort(fun(A, B) -> byte_size(A) =< byte_size(B) end,
        lists:map(fun sorted/1, Runs))),
    Unlisted = case After of 0 -> max(0, Total - byte_size(Rows) div row_bytes()); _ -> 0 end,
    (maps:with([applied, dead_letters], Listing))#{rows => Rows, unlisted => Unlisted}.

%% Collects unsorted runs of rows. This holds up the queue, so it walks the long lists once, and builds none.
runs(#{machine_state := Machine, last_applied := Applied}, After) ->
    {Lists, Total} = rmqcluster_fifo:messages(Machine),
    #{runs => [rows(List, After) || List <- Lists], total => Total, applied => Applied,
        dead_letters => rmqcluster_fifo:has_dead_letter_exchange(Machine)}.

rows(Messages, After) ->
    << <<(index(Message)):48, (body_bytes(Message)):32, (min(1, returns(Message)))>> || Message <- Messages,
        index(Message) > After >>.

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
