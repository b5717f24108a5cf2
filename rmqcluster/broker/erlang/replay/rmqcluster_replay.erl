%% Takes the steps of a command that reads this member's replay log. backups/replay/finding.py gives the orders, and
%% broker/node/replay_files.py describes the files.
-module(rmqcluster_replay).
-export([step/3, with_file/2, matches/2]).
-import(rmqcluster_backup, [fail/2]).

mark() -> <<"x-rmqcluster-replayed">>.
%% A trace and its rows take about so many times the memory of the encoded state.
state_factor() -> 40.

%% Returns the members, this one's files with the times of their last changes, and the queues with this name.
step(<<"look">>, #{<<"name">> := Name}, _) ->
    process_flag(priority, low),
    Queues = [Queue || VHost <- rabbit_vhost:list_names(),
        Queue <- rmqcluster_backup:lookup(#{<<"vhost">> => VHost, <<"name">> => Name})],
    Present = [Head || Queue <- Queues, amqqueue:get_type(Queue) =:= rabbit_quorum_queue,
        #{} = Head <- [catch rmqcluster_replay_checkpoints:present(rmqcluster_ra:name(Queue))]],
    Files = [[File, 1000 * element(6, Info)] || Directory <- directories(), File <- names_in(Directory),
        {ok, Info} <- [prim_file:read_file_info(filename:join(Directory, File), [{time, posix}])],
        element(3, Info) =:= regular],
    #{members => rabbit_nodes:list_members(), connected => [node() | nodes()], is_on => directories() =/= [],
        files => Files, present => Present,
        queues => [[amqqueue:get_vhost(Queue), rmqcluster_backup_survey:type(Queue)] || Queue <- Queues]};
step(<<"checkpoints">>, #{<<"files">> := Files, <<"name">> := Name}, _) ->
    #{found => in_files(Files, fun(File) -> rmqcluster_replay_checkpoints:heads(File, Name) end)};
step(<<"runs">>, #{<<"files">> := Files, <<"replicas">> := Replicas}, _) ->
    #{found => in_files(Files, fun(File) -> rmqcluster_replay_wal:runs(File, Replicas) end)};
%% Returns the trace that begins at a checkpoint.
step(<<"begin">>, #{<<"file">> := Name, <<"offset">> := Offset, <<"bytes">> := Bytes}, _) ->
    require_memory(Bytes),
    {Head, State} = with_file(Name, fun(File) -> rmqcluster_replay_checkpoints:state(File, Offset) end),
    {#{}, term_to_binary(rmqcluster_replay_trace:of_checkpoint(Head, State))};
%% Returns parts of rows with the answer's `sizes`, and then the trace.
step(<<"follow">>, Request, Encoded) ->
    require_memory(byte_size(Encoded)),
    {Facts, Parts, Trace} = rmqcluster_replay_trace:follow(Request, binary_to_term(Encoded)),
    {Facts, [Parts, term_to_binary(Trace)]};
%% Returns the index (6 bytes) and the record of each message in a `run` that is among these rows, and is selected.
step(<<"read">>, #{<<"run">> := Run, <<"selector">> := Selector} = Request, Rows) ->
    Wanted = maps:from_keys([Index || <<Index:48, _:56>> <= Rows], true),
    Add = fun
        (Index, _, Entry, Records) when is_map_key(Index, Wanted) ->
            {'$usr', _, Command, _} = binary_to_term(Entry),
            Message = rabbit_fifo:get_msg_from_cmd(Command),
            [[<<Index:48>>, record(Message, Request)] || Selector =:= null orelse matches(Selector, Message)] ++ Records;
        (_, _, _, Records) -> Records
    end,
    Read = fun(File) -> rmqcluster_replay_wal:fold_run(File, Run, Add, []) end,
    {#{}, lists:reverse(with_file(map_get(<<"file">>, Run), Read))};
%% Gives these files a second name, under which they do not expire, in place of any that this `key` has had.
step(<<"hold">>, #{<<"key">> := Key, <<"files">> := Files}, _) ->
    [begin
        Held = filename:join(Top, <<"held-", (filename:basename(Key))/binary>>),
        Files =/= [] andalso prim_file:make_dir(Held),
        [prim_file:make_link(Path, filename:join(Held, File)) || File <- Files, Path <- paths_of(File)],
        [prim_file:delete(filename:join(Held, File)) || File <- names_in(Held) -- Files],
        prim_file:del_dir(Held)
    end || Top <- lists:sublist(directories(), 1)],
    #{};
%% Has RabbitMQ begin a new write-ahead log, and then deletes all other files.
step(<<"erase">>, _, _) ->
    #{data_dir := System} = ra_system:fetch(quorum_queues),
    Logs = fun() -> [File || File <- names_in(System), filename:extension(File) =:= <<".wal">>] end,
    Old = Logs(),
    Paths = fun() -> [filename:join(Directory, File) || Directory <- directories(), File <- names_in(Directory)] end,
    Before = Paths(),
    rabbit_quorum_queue:wal_force_roll_over(node()),
    rmqcluster_backup:await(fun() -> length(Old) - length(Old -- Logs()) end, <<"it does not flush its log">>),
    Failed = [Reason || Path <- lists:reverse(Before), not filelib:is_dir(Path),
        {error, Reason} <- [prim_file:delete(Path)], Reason =/= enoent],
    Failed =:= [] orelse fail("a file cannot be deleted: ~s", [file:format_error(hd(Failed))]),
    #{}.

require_memory(StateBytes) ->
    state_factor() * StateBytes < rmqcluster_backup:spare_memory(node(), 0.9)
        orelse fail("it has too little memory to follow so long a queue", []).

%% Returns the replay log's directory and those of the held files, or none if it is off.
directories() ->
    case persistent_term:get('rmqcluster_replay_directory', null) of
        null -> [];
        Top -> [Top | [filename:join(Top, Name) || <<"held-", _/binary>> = Name <- names_in(Top)]]
    end.

names_in(Directory) ->
    case prim_file:list_dir(Directory) of
        {ok, Names} -> lists:map(fun unicode:characters_to_binary/1, Names);
        {error, _} -> []
    end.

paths_of(Name) -> [filename:join(Directory, filename:basename(Name)) || Directory <- directories()].

%% Returns what Read finds in each file, with that file's name. One that has just expired has nothing.
in_files(Names, Read) ->
    [Found#{file => Name} || Name <- Names, rmqcluster_backup:keep_alive() =:= ok,
        Found <- with_file(paths_of(Name), Read, fun() -> [] end)].

with_file(Name, Read) ->
    with_file(paths_of(Name), Read, fun() -> fail("a file of its replay log has just expired", []) end).

with_file([], _, IfGone) -> IfGone();
with_file([Path | Paths], Read, IfGone) ->
    case file:open(Path, [read, raw, binary]) of
        {ok, File} -> try Read(File) after file:close(File) end;
        {error, enoent} -> with_file(Paths, Read, IfGone);
        {error, Reason} -> fail("its replay log cannot be read: ~s", [file:format_error(Reason)])
    end.

%% An export needs each message in AMQP 0-9-1.
record(Message, #{<<"mark">> := Mark, <<"is_export">> := IsExport}) ->
    Marked = case Mark of null -> Message; _ -> mc:set_annotation(mark(), Mark, Message) end,
    rmqcluster_backup_records:of_message(case IsExport of
        true -> mc:convert(mc_amqpl, rmqcluster_priorities:as_published(Marked));
        false -> Marked
    end).

%% Tells whether a message has the selector's `message_id`, `routing_key` and `headers`, as far as those are given.
matches(#{<<"message_id">> := Id, <<"routing_key">> := Key, <<"headers">> := Wanted}, Stored) ->
    Message = mc:prepare(read, Stored),
    HasHeader = fun([Name, Value]) -> text(maps:get(Name, mc:routing_headers(Message, [x_headers]), [])) =:= Value end,
    (Key =:= null orelse lists:member(Key, mc:routing_keys(Message)))
        andalso (Id =:= null orelse text(mc:message_id(Message)) =:= Id)
        andalso lists:all(HasHeader, Wanted).

text({uuid, Bytes}) -> mc_util:uuid_to_urn_string(Bytes);
text({_Type, Value}) -> text(Value);
text(Value) when is_binary(Value) -> Value;
text(Value) when is_integer(Value) -> integer_to_binary(Value);
text(Value) when is_float(Value) -> float_to_binary(Value, [short]);
text(Value) when is_boolean(Value) -> atom_to_binary(Value);
text(_) -> none.
