"""Proposes labels for the hosts of a new stack, and compares their memory with its limits. It does no I/O."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from rmqcluster.base.config import parse
from rmqcluster.base.text import rounded
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.facts import Node
from rmqcluster.deploy.swarm.project import preflight

GIB = 2**30
# The node labels of the shipped files, for the first, second and third host.
LABELS = (("manager-master",), ("manager-rep1", "worker1"), ("manager-rep2", "worker2"))


def proposed_labels(stack: stack_file.Stack, nodes: Sequence[Node]) -> list[tuple[Node, dict[str, str]]]:
    """Return each host with the labels that would place the stack, or nothing if the operator has to choose.

    There is a proposal only for exactly three ready hosts, of which none has one of these labels. The host with the
    most memory comes last, because it gets the largest workers.
    """
    is_begun = any(name in node.labels for node in nodes for names in LABELS for name in names)
    if len(nodes) != len(LABELS) or is_begun or not all(node.is_ready for node in nodes):
        return []
    services = stack["services"]
    # Hosts of one size report slightly different amounts, which should not shuffle them.
    ordered = sorted(nodes, key=lambda node: (round((node.memory_bytes or 0) / GIB), node.name))
    proposal = [(node, dict.fromkeys(names, "true")) for node, names in zip(ordered, LABELS, strict=True)]
    labelled = [replace(node, labels={**node.labels, **labels}) for node, labels in proposal]
    # A member that the operator has placed in another way might end up on one host with another.
    has_placed_member = any(preflight.hosts_for(services[name], nodes) for name in stack_file.brokers(stack))
    return [] if has_placed_member or preflight.placements(services, labelled) else proposal


def memory_warnings(stack: stack_file.Stack, nodes: Sequence[Node]) -> Iterator[str]:
    """Yield a warning for each host with less memory than the limits of the services that have to run on it."""
    for node in nodes:
        limits = {name: _limit_on(node, service, nodes) for name, service in stack["services"].items()}
        total = sum(limits.values())
        if node.memory_bytes is not None and node.memory_bytes < total:
            parts = ", ".join(f"{name} {rounded(limit / GIB, 3)}" for name, limit in limits.items() if limit)
            yield (
                f"{node.name} has {node.memory_bytes / GIB:.1f} GiB of memory, but the limits of its services add up "
                f"to {total / GIB:.1f} ({parts}). Under load, the kernel may kill one of them. Lower BROKER_MEMORY or "
                "another …_MEMORY in .env, or use a larger host (docs/plan.md)"
            )


def _limit_on(node: Node, service: Mapping[str, Any], nodes: Sequence[Node]) -> int:
    """Return the bytes that the service may use on this node: 0 if it has no limit, or need not run there."""
    deploy = service["deploy"]
    limit = parse.size(str(deploy.get("resources", {}).get("limits", {}).get("memory", 0)))
    hosts = preflight.hosts_for(service, nodes)
    if deploy.get("mode", "").startswith("global"):
        return limit if node in hosts else 0
    return limit * int(deploy.get("replicas", 1)) if hosts == [node] else 0
