"""What a running cluster holds and how it is configured, read through one broker by its cookie: no account is used."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from rmqcluster.broker.argument_types import SHOWN
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.errors import CommandFailed

READ_SECONDS = 60.0
# Settings are read as text, under their names in rabbitmq.conf. A node that does not answer is left out.
# RabbitMQ's export lacks the internal exchanges, so their names are added.
_EXPRESSION = """
Text = fun(Term) when is_binary(Term) -> Term;
    (Term) -> unicode:characters_to_binary(io_lib:format("~0tp", [Term])) end,
Node = fun(N) ->
    Call = fun(M, F, A) -> erpc:call(N, M, F, A, 5000) end,
    Env = fun(Key, Default) -> Call(application, get_env, [rabbit, Key, Default]) end,
    Loads = Env(load_definitions, none) =/= none orelse Env(definitions, []) =/= []
        orelse Call(application, get_env, [rabbitmq_management, load_definitions, none]) =/= none,
    Discovery = proplists:get_value(peer_discovery_backend, Env(cluster_formation, []),
        rabbit_peer_discovery_classic_config),
    #{version => unicode:characters_to_binary(Call(rabbit_misc, version, [])),
      directory => unicode:characters_to_binary(Env(data_dir, Call(application, get_env, [mnesia, dir, ""]))),
      plugins => Call(rabbit_plugins, read_enabled, [Env(enabled_plugins_file, none)]),
      settings => #{
        cluster_partition_handling => Text(Env(cluster_partition_handling, ignore)),
        'cluster_formation.peer_discovery_backend' => Text(Discovery),
        load_definitions => Text(Loads),
        'loopback_users.guest' => Text(lists:member(<<"guest">>, Env(loopback_users, []))),
        'quorum_queue.continuous_membership_reconciliation.enabled' =>
            Text(Env(quorum_membership_reconciliation_enabled, false)),
        default_vhost => Text(Env(default_vhost, <<"/">>)),
        net_ticktime => Text(Call(net_kernel, get_net_ticktime, []))}} end,
Nodes = [{N, catch Node(N)} || N <- [node() | nodes()]],
Mirrored = [[VHost, element(4, amqqueue:get_name(Q))] || VHost <- rabbit_vhost:list_names(),
    Q <- rabbit_amqqueue:list(VHost), [_ | _] <- [catch amqqueue:get_slave_pids(Q)]],
Internal = [#{vhost => element(2, Name), name => element(4, Name), internal => true} || X <- rabbit_exchange:list(),
    [{name, Name}, {internal, true}] <- [rabbit_exchange:info(X, [name, internal])]],
Definitions = maps:update_with(exchanges, fun(Listed) -> Listed ++ Internal end, rabbit_definitions:all_definitions()),
base64:encode(iolist_to_binary(rabbit_json:encode(#{definitions => Definitions#{bindings => Bindings()},
    nodes => maps:from_list([One || {_, Found} = One <- Nodes, is_map(Found)]), mirrored => Mirrored})))."""


@dataclass(frozen=True, slots=True)
class ExistingNode:
    version: str
    directory: str  # of its data
    plugins: frozenset[str]  # those that were enabled by name
    settings: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class ExistingCluster:
    definitions: Mapping[str, Any]  # as RabbitMQ exports them, with password hashes
    queues: QueueReport
    nodes: Mapping[str, ExistingNode]  # the members that answered
    mirrored: frozenset[str]  # labels of the classic queues that have a mirror


def read_existing(ctl: Ctl) -> ExistingCluster:
    """Changes nothing. Raises CommandFailed."""
    answer, queues = ctl.read_json(SHOWN + _EXPRESSION, deadline_seconds=READ_SECONDS), ctl.replicas.queues()
    try:
        nodes = {
            name: ExistingNode(one["version"], one["directory"], frozenset(one["plugins"]), dict(one["settings"]))
            for name, one in answer["nodes"].items()
            if name in queues.members
        }
        mirrored = frozenset(f"{vhost} {name}" for vhost, name in answer["mirrored"])
        return ExistingCluster(dict(answer["definitions"]), queues, nodes, mirrored)
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise CommandFailed(f"the broker described its cluster in an unknown form: {error!r}") from error
