%% Finds and loads the Mnesia tables for which a broker waits. It runs during a boot, so it needs no other module.
-module(rmqcluster_waiting_tables).
-export([facts/0, load/0]).

answer_ms() -> 3000.

%% Reports how many tables each connected member is waiting for, and the state of this broker.
%% - `waiting`: the number for each member, or null if it does not answer. It is empty if Mnesia does not run here, as
%%   with Khepri.
%% - `stands`: the broker neither runs, nor boots (`rabbit_boot`), nor waits for its peers under `pause_minority`
%%   (`rabbit_outside_app_process`).
%% - `partitioned`: RabbitMQ has recorded a network partition.
%% - `reaches`, `running`: only from a broker that is paused. They say to whom it and each node that it reaches are
%%   connected, and on which of those nodes RabbitMQ runs.
facts() ->
    Processes = [Name || Name <- [rabbit, rabbit_boot, rabbit_outside_app_process], whereis(Name) =/= undefined],
    IsPartitioned = case catch gen_server:call(rabbit_node_monitor, partitions, answer_ms()) of
        [_ | _] -> true;
        _ -> false
    end,
    Facts = case catch mnesia:system_info(is_running) of
        yes -> of_mnesia();
        no when Processes =:= [rabbit_outside_app_process] -> of_paused_broker();
        _ -> #{members => [], connected => [], waiting => #{}}
    end,
    Facts#{stands => Processes =:= [], partitioned => IsPartitioned}.

of_mnesia() ->
    Connected = mnesia:system_info(running_db_nodes),
    #{members => mnesia:system_info(db_nodes), connected => Connected,
      waiting => maps:from_list([{Node, count_waiting(Node)} || Node <- Connected])}.

count_waiting(Node) ->
    case ask(Node, mnesia, system_info, [tables]) of
        unknown -> null;
        Tables -> length([Table || Table <- Tables, is_waiting(Node, Table)])
    end.

%% A table of which a member has no copy does not count: `force_load_table` would wait for it for ever.
is_waiting(Node, Table) ->
    ask(Node, mnesia, table_info, [Table, where_to_read]) =:= nowhere
        andalso ask(Node, mnesia, table_info, [Table, storage_type]) =/= unknown.

of_paused_broker() ->
    Reaches = [{Node, known(ask(Node, erlang, nodes, [[this, visible]]))} || Node <- nodes([this, visible])],
    #{members => known(ask(node(), rabbit_mnesia, cluster_nodes, [all])), connected => [], waiting => #{},
      reaches => maps:from_list(Reaches),
      running => [Node || {Node, [_ | _]} <- Reaches, ask(Node, rabbit, is_running, []) =:= true]}.

known(unknown) -> [];
known(Nodes) -> Nodes.

ask(Node, Module, Function, Arguments) ->
    case rpc:call(Node, Module, Function, Arguments, answer_ms()) of
        {badrpc, _} -> unknown;
        Answer -> Answer
    end.

%% Forces this member to load from its own disk the tables for which it is waiting. It does not wait for the loading.
load() ->
    _ = [spawn(mnesia, force_load_table, [Table]) || Table <- mnesia:system_info(tables), is_waiting(node(), Table)],
    null.
