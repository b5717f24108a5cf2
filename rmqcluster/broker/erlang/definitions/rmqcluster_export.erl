%% Reads the broker's definitions.
%%
%% RabbitMQ's own export would not do. It leaves out some exchanges, some global parameters and the queues that are
%% down, and before 4.0 it fails on a parameter that is a list.
-module(rmqcluster_export).
-export([encoded/0, checksum/1, backup_checksum/1, exclusive_queues/0]).

%% Returns the definitions and the broker's version, as JSON in base64.
encoded() ->
    true = is_pid(whereis(rabbit)),
    Sections = [
        {queues, queues()},
        {exchanges, lists:map(fun exchange/1, rabbit_exchange:list())},
        {parameters, [maps:from_list(Row) || Row <- rabbit_runtime_parameters:list(), is_list(Row)]},
        {global_parameters, [#{name => Name, value => Value} || {Name, Value} <- rmqcluster_parameters:all()]},
        {bindings, rmqcluster_rows:bindings()}
        | sections_of_rabbitmq()],
    {ok, Version} = application:get_key(rabbit, vsn),
    base64:encode(iolist_to_binary(["{",
        [[rabbit_json:encode(Name), ":", rmqcluster_rows:json_array(Rows), ","] || {Name, Rows} <- Sections],
        rabbit_json:encode(version), ":", rabbit_json:encode(list_to_binary(Version)), "}"])).

%% Returns the sections that RabbitMQ's own export has in full.
sections_of_rabbitmq() ->
    [{users, rabbit_definitions:list_users()}, {vhosts, rabbit_definitions:list_vhosts()},
     {permissions, rabbit_definitions:list_permissions()}, {policies, rabbit_definitions:list_policies()},
     {topic_permissions, rabbit_definitions:list_topic_permissions()}].

%% Returns the rows of all queues but the exclusive ones.
queues() ->
    Up = rmqcluster_queue_records:up(),
    IsUp = names(Up),
    Down = [Queue || Queue <- rmqcluster_queue_records:all(),
        amqqueue:is_durable(Queue), not is_map_key(amqqueue:get_name(Queue), IsUp)],
    [queue(Queue, IsDown) || {Queues, IsDown} <- [{Up, false}, {Down, true}], Queue <- Queues, not is_exclusive(Queue)].

queue(Queue, IsDown) ->
    {resource, VHost, queue, Name} = amqqueue:get_name(Queue),
    #{vhost => VHost, name => Name, down => IsDown, type => rmqcluster_rows:queue_type(Queue, other),
      durable => amqqueue:is_durable(Queue), auto_delete => amqqueue:is_auto_delete(Queue),
      arguments => rabbit_misc:amqp_table(amqqueue:get_arguments(Queue))}.

exchange(Exchange) -> maps:update_with(arguments, fun rabbit_misc:amqp_table/1, rmqcluster_rows:exchange(Exchange)).

names(Queues) -> maps:from_keys(lists:map(fun amqqueue:get_name/1, Queues), true).

is_exclusive(Queue) -> amqqueue:get_exclusive_owner(Queue) =/= none.

%% Returns the rows of the exclusive queues, which are all classic, with their arguments that bear on a limit.
%% A name that is not UTF-8 is left out, because JSON cannot hold it.
exclusive_queues() ->
    Keys = [<<"x-max-length">>, <<"x-max-length-bytes">>, <<"x-expires">>, <<"x-overflow">>],
    Rows = [#{vhost => VHost, name => Name, type => classic, arguments => maps:with(Keys, maps:from_list(Arguments))}
        || Queue <- rmqcluster_queue_records:up(), is_exclusive(Queue),
           {resource, VHost, queue, Name} <- [amqqueue:get_name(Queue)],
           Arguments <- [[{Key, Value} || {Key, _, Value} <- amqqueue:get_arguments(Queue)]]],
    lists:filter(fun rmqcluster_rows:is_encodable/1, Rows).

%% Checksums
%%
%% They cost a small fraction of an export, and can be compared only with others from the same broker. The global
%% parameters that begin with Ignored do not count: they are the backup service's record, which changes several times a
%% minute, and the request for a point.

%% Returns a checksum of everything that `encoded` reads. It also changes with what that leaves out, such as exclusive
%% queues and the leaders of queues.
checksum(Ignored) ->
    true = is_pid(whereis(rabbit)),
    checksum([rmqcluster_queue_records:up(), rmqcluster_queue_records:all(), rabbit_exchange:list(),
              rabbit_binding:list_explicit()], Ignored).

%% Returns a checksum of the definitions and the replicas that a backup holds. It ignores what changes all the time, and
%% is in no backup: exclusive queues with their bindings, and the leaders of queues.
backup_checksum(Ignored) ->
    true = is_pid(whereis(rabbit)),
    {Exclusive, Shared} = lists:partition(fun is_exclusive/1, rmqcluster_queue_records:up()),
    IsExclusive = names(Exclusive),
    Bindings = [Binding || {binding, _, _, To, _} = Binding <- rabbit_binding:list_explicit(),
        not is_map_key(To, IsExclusive)],
    Routing = [lists:map(fun backed_up/1, Shared), Bindings, rabbit_exchange:list()],
    checksum(lists:map(fun lists:sort/1, Routing), Ignored).

backed_up(Queue) ->
    Replicas = case amqqueue:get_type_state(Queue) of #{nodes := Nodes} -> Nodes; _ -> [] end,
    {amqqueue:get_name(Queue), amqqueue:get_type(Queue), amqqueue:is_durable(Queue), amqqueue:is_auto_delete(Queue),
     amqqueue:get_arguments(Queue), Replicas}.

checksum(Routing, Ignored) ->
    Global = [Parameter || {Name, _} = Parameter <- rmqcluster_parameters:all(),
        binary:longest_common_prefix([Name, Ignored]) < byte_size(Ignored)],
    Everything = [Routing, rabbit_runtime_parameters:list(), Global, sections_of_rabbitmq()],
    base64:encode(erlang:md5(term_to_binary(Everything))).
