%% Collects the facts that planning a conversion needs. It changes nothing; operate/conversion/facts.py parses them.
%% A fact that cannot be read is null.
-module(rmqcluster_plan_facts).
-export([read/3]).
-import(proplists, [get_value/2]).

answer_ms() -> 5000.

%% Only lists the vhosts to describe, or is null for all. MarkName and AllowUnknownDisk are the names of two global
%% parameters: the one that marks queues as classic on purpose, and the one that accepts unmeasured disks.
read(Only, MarkName, AllowUnknownDisk) ->
    Running = rmqcluster_metadata:running(),
    Plugins = attempt(fun() -> lists:usort(lists:flatmap(fun enabled_plugins/1, Running)) end),
    Queues = rmqcluster_queue_records:all(),
    Surroundings = rmqcluster_plan_queues:surroundings(Queues, Running, Plugins),
    ByVHost = by_vhost(Queues),
    VHosts = lists:sort(rabbit_vhost:list_names()),
    Chosen = case Only of
        null -> VHosts;
        _ -> ordsets:intersection(lists:usort(Only), VHosts)
    end,
    #{members => [member(Node, lists:member(Node, Running)) || Node <- lists:sort(rmqcluster_metadata:members())],
      vhosts => [vhost(VHost, ByVHost, Surroundings) || VHost <- Chosen],
      alarms => [[Resource, Node] || {Resource, Node} <- rmqcluster_limits:alarms()],
      default => application:get_env(rabbit, default_queue_type, classic),
      queue_count => length(Queues), plugins => Plugins, khepri => attempt(fun rmqcluster_metadata:is_khepri/0),
      allows_unknown_disk => rmqcluster_parameters:value(AllowUnknownDisk) =:= true,
      mark => rmqcluster_parameters:value(MarkName)}.

enabled_plugins(Node) ->
    call(Node, rabbit_plugins, read_enabled, [call(Node, rabbit_plugins, enabled_plugins_file, [])]).

%% Returns a member's row: its version, its room before the alarms, and its settings.
member(Node, IsRunning) ->
    Ask = fun(Read) -> attempt(fun() -> true = IsRunning, Read(Node) end) end,
    #{name => Node, drained => rabbit_maintenance:is_being_drained_local_read(Node),
      version => Ask(fun version/1), disk => Ask(fun spare_disk/1), memory => Ask(fun spare_memory/1),
      queue_limit => limit(Ask(fun queue_limit/1)), chooses_types => Ask(fun chooses_types/1) =:= true,
      strict => Ask(fun is_relaxed/1) =:= false}.

version(Node) -> list_to_binary(call(Node, rabbit_misc, version, [])).

spare_disk(Node) ->
    {Free, Limit} = rmqcluster_limits:disk(Node, answer_ms()),
    Free - Limit.

spare_memory(Node) ->
    {Used, Limit} = rmqcluster_limits:memory(Node, answer_ms()),
    [Limit - Used, Limit].

queue_limit(Node) -> call(Node, application, get_env, [rabbit, cluster_queue_limit, null]).

is_relaxed(Node) -> call(Node, application, get_env, [rabbit, quorum_relaxed_checks_on_redeclaration, null]).

chooses_types(Node) ->
    call(Node, rabbit_registry, lookup_module, [channel_interceptor, 'rmqcluster_queue_types'])
        =:= {ok, 'rmqcluster_queue_types'}.

%% Reads each list once, and maps its name to its rows by vhost.
by_vhost(Queues) ->
    ByName = fun(One, Other) -> amqqueue:get_name(One) =< amqqueue:get_name(Other) end,
    #{queues => maps:groups_from_list(fun amqqueue:get_vhost/1, lists:sort(ByName, Queues)),
      policies => grouped_rows(rabbit_policy:list()), operator_policies => grouped_rows(rabbit_policy:list_op()),
      parameters => grouped_rows(rabbit_runtime_parameters:list()),
      exchanges => grouped_records(rabbit_exchange:list()),
      bindings => grouped_records(rabbit_binding:list_explicit())}.

grouped_rows(Rows) -> maps:groups_from_list(fun(Row) -> get_value(vhost, Row) end, [Row || Row <- Rows, is_list(Row)]).

grouped_records(Records) -> maps:groups_from_list(fun(Record) -> element(2, resource(Record)) end, Records).

%% Returns the name of an exchange, or of a binding's source.
resource(Record) -> element(2, Record).

vhost(VHost, ByVHost, Surroundings) ->
    #{queues := Queues, policies := Policies, operator_policies := OperatorPolicies, parameters := Parameters,
      exchanges := Exchanges, bindings := Bindings} = maps:map(fun(_, Rows) -> maps:get(VHost, Rows, []) end, ByVHost),
    QueueRows = [rmqcluster_plan_queues:row(Queue, Surroundings) || Queue <- Queues],
    Names = [Name || #{name := Name} <- QueueRows],
    Sources = maps:from_list([{resource(Exchange), Exchange} || Exchange <- Exchanges]),
    Limits = [limit(get_value(<<"max-queues">>, rabbit_data_coercion:to_proplist(get_value(value, Row))))
        || Row <- Parameters, get_value(component, Row) =:= <<"vhost-limits">>],
    #{name => VHost, queues => QueueRows, queue_limit => lists:min([null | Limits]),
      default => maps:get(default_queue_type, vhost:get_metadata(rabbit_vhost:lookup(VHost)), undefined),
      policies => [policy(Policy, Names) || Policy <- Policies],
      operator_policies => [policy(Policy, Names) || Policy <- OperatorPolicies],
      exchanges => lists:map(fun exchange/1, Exchanges), bindings => [binding(Binding, Sources) || Binding <- Bindings],
      links => [[get_value(component, Row), get_value(name, Row)] || Row <- Parameters,
          lists:member(get_value(component, Row), [<<"shovel">>, <<"federation-upstream">>])]}.

%% Returns a policy's row, with those of the queues' names that its pattern matches.
policy(Policy, Names) ->
    {ok, Pattern} = re:compile(get_value(pattern, Policy)),
    Row = maps:with([name, pattern, 'apply-to', priority], maps:from_list(Policy)),
    Row#{definition => rabbit_data_coercion:to_map(get_value(definition, Policy)),
         names => [Name || Name <- Names, re:run(Name, Pattern, [{capture, none}]) =:= match]}.

exchange(Exchange) ->
    #{name := Name, type := Type, arguments := Table} = rmqcluster_rows:exchange(Exchange),
    #{name => text(Name), type => Type,
      arguments => rabbit_misc:amqp_table([Field || {<<"x-delayed-type">>, longstr, _} = Field <- Table]),
      alternate => text(rabbit_policy:get_arg(<<"alternate-exchange">>, <<"alternate-exchange">>, Exchange))}.

binding({binding, {resource, _, _, From} = Source, Key, {resource, _, Kind, To}, _} = Binding, Sources) ->
    #{source => text(From), destination => text(To), destination_type => Kind, key => base64:encode(Key),
      is_valid => attempt(fun() -> rabbit_exchange:validate_binding(maps:get(Source, Sources), Binding) =:= ok end)}.

%% Returns a name as it is if it is valid UTF-8, and otherwise in base64.
text(Bytes) when is_binary(Bytes) ->
    case unicode:characters_to_binary(Bytes) of
        Bytes -> Bytes;
        _ -> base64:encode(Bytes)
    end;
text(_) -> null.

limit(Value) when is_integer(Value), Value >= 0 -> Value;
limit(_) -> null.

call(Node, Module, Function, Arguments) -> erpc:call(Node, Module, Function, Arguments, answer_ms()).

attempt(Read) -> try Read() catch _:_ -> null end.
