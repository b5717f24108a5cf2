%% Inspects the cluster. broker/replicas/inspection.py explains the method, and parses the result.
-module(rmqcluster_inspection).
-export([report/2]).

answer_ms() -> 2000.
parts_ms() -> 5000.
record_bytes_max() -> 16384.

%% Returns the queues with their replicas, leaders and messages, and what else a `QueueReport` holds. Unless IsFull,
%% classic queues and all message counts are left out. The map has the names of three global parameters: the list of
%% queues that are classic on purpose, and a migration's journal and report.
report(#{<<"on_purpose">> := OnPurpose, <<"journal">> := Journal, <<"report">> := Report}, IsFull) ->
    #{nodes := Answering, room := Room} = Rounds = rmqcluster_inspection_rounds:ask(IsFull),
    Members = rmqcluster_metadata:members(),
    Running = rmqcluster_metadata:running(),
    Queues = queues(IsFull, Running),
    #{members => Members, running => Running, room => Room,
      version => list_to_binary(rabbit_misc:version()),
      drained => [Member || Member <- Running, rabbit_maintenance:is_being_drained_local_read(Member)],
      queues => rmqcluster_inspection_rows:rows(Queues, Running, Rounds),
      provisioned => rmqcluster_provisioned:read(),
      backup => short_text(catch iolist_to_binary(rabbit_json:encode(parameter(<<"rmqcluster_backup">>)))),
      points => short_text(catch parameter(<<"rmqcluster_points">>)),
      on_purpose => on_purpose(parameter(OnPurpose)),
      migration => try migration(parameter(Journal), parameter(Report)) catch _:_ -> null end,
      without_type_choice => without_type_choice([Node || Node <- Answering, lists:member(Node, Running)]),
      plugins => rmqcluster_plugin_tables:ask(Answering),
      parts => down_parts(Answering, Queues),
      stranded => rmqcluster_stranded:list(Members -- Running)}.

%% Returns the queues of the virtual hosts that exist. Those that are down are among them, if they are durable.
queues(IsFull, Running) ->
    VHosts = maps:from_keys(rabbit_vhost:list_names(), true),
    Records = case IsFull of
        true -> rmqcluster_queue_records:all();
        false -> rmqcluster_queue_records:replicated()
    end,
    ByName = maps:from_list([{amqqueue:get_name(Queue), Queue} || Queue <- Records]),
    [Queue || Queue <- maps:values(ByName), is_map_key(amqqueue:get_vhost(Queue), VHosts),
        amqqueue:is_durable(Queue) orelse not is_down(Queue, Running)].

is_down(Queue, Running) ->
    Pid = amqqueue:get_pid(Queue),
    amqqueue:get_state(Queue) =:= stopped andalso not (is_pid(Pid) andalso lists:member(node(Pid), Running)).

parameter(Name) -> rmqcluster_parameters:value(Name).

short_text(Value) ->
    case is_binary(Value) andalso byte_size(Value) < record_bytes_max() of
        true -> Value;
        false -> <<>>
    end.

on_purpose(Mark) ->
    maps:from_list([{VHost, [Name || Name <- Names, is_binary(Name)]}
        || is_list(Mark), {VHost, Names} <- Mark, is_binary(VHost), is_list(Names)]).

%% Returns a running migration as [Source, VHosts, MessagesForwarded, Troubles, SecondsSinceLastNews], and fails if
%% there is none. Any policymaker can write these parameters, so the expressions also check their types.
migration([_ | _] = Journal, Stored) ->
    User = proplists:get_value(<<"user">>, Journal),
    Report = case is_list(Stored) andalso proplists:get_value(<<"user">>, Stored) =:= User of
        true -> Stored;
        false -> []
    end,
    NewsAt = max(proplists:get_value(<<"at">>, Journal), proplists:get_value(<<"at">>, Report, 0)),
    [<<(proplists:get_value(<<"source">>, Journal))/binary>>,
     [<<VHost/binary>> || VHost <- proplists:get_value(<<"names">>, Journal)],
     proplists:get_value(<<"total">>, Report, 0) + 0,
     [<<Trouble/binary>> || Trouble <- proplists:get_value(<<"troubles">>, Report, [])],
     os:system_time(second) - NewsAt].

%% Returns the members that lack rmqcluster_queue_types, if a vhost needs it. One that does not answer is not among
%% them.
without_type_choice(Nodes) ->
    Defaults = [maps:get(default_queue_type, vhost:get_metadata(VHost), none) || VHost <- rabbit_vhost:all()],
    Asked = [Node || lists:member(<<"quorum">>, Defaults), Node <- Nodes],
    Interceptor = [channel_interceptor, 'rmqcluster_queue_types'],
    Answers = erpc:multicall(Asked, rabbit_registry, lookup_module, Interceptor, answer_ms()),
    [Node || {Node, {ok, {error, not_found}}} <- lists:zip(Asked, Answers)].

down_parts(Nodes, Queues) ->
    QuorumQueues = lists:usort([{rmqcluster_ra:name(Queue), rmqcluster_queue_records:names(Queue),
            rmqcluster_queue_records:replica_nodes(Queue)}
        || Queue <- Queues, amqqueue:get_type(Queue) =:= rabbit_quorum_queue]),
    maps:from_list(rmqcluster_code:on_nodes(Nodes, rmqcluster_down_parts, report, [QuorumQueues], parts_ms())).
