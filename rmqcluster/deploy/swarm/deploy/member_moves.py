"""Moves a member's data along when an edit of its placement sends it to another host of the Swarm.

The intent lists the hosts of each move, because a stopped service no longer shows where it ran. Which of them has the
valid copy is read from their volumes.
"""

import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from rmqcluster.base.amounts import mebibytes
from rmqcluster.base.commands import BUILD_UP, shell_word
from rmqcluster.base.text import Say
from rmqcluster.deploy.relocation import copies, transfer
from rmqcluster.deploy.relocation.copies import DataCopy
from rmqcluster.deploy.relocation.transfer import MoveAction, MoveRoute
from rmqcluster.deploy.rollout.model import Intent, RolloutPlan
from rmqcluster.deploy.swarm import host_job
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.deploy.move_jobs import PORT, JobEnd, MemberData
from rmqcluster.deploy.swarm.deploy.up import Prepared
from rmqcluster.deploy.swarm.engine import containers, specs
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import Node, Service
from rmqcluster.deploy.swarm.project import preflight
from rmqcluster.errors import CommandFailed, OperationRefused, PlatformUnavailable

_PLAIN_VOLUME = json.dumps({"Driver": "local", "Options": {}, "Labels": {}})


@dataclass(frozen=True, slots=True)
class _Move:
    """What has to happen to one member's data. Without a `holder`, there is none to bring along."""

    target: Node | None = None
    holder: Node | None = None
    token: str = ""  # of a complete copy that still has its mark
    findings: RolloutPlan = field(default_factory=RolloutPlan)

    @property
    def is_due(self) -> bool:
        return self.holder not in (None, self.target)


class SwarmMoves:
    """The moves that the wanted stack calls for, of which there are usually none."""

    def __init__(
        self, engine: Engine, prepared: Prepared, intent: Callable[[], Intent], remember: Callable[[Intent], None]
    ) -> None:
        self._engine = engine
        self._prepared = prepared
        self._stack = prepared.project.stack
        self._intent = intent
        self._remember = remember
        self._moves: dict[str, _Move] = {}  # kept, because finding one out takes several jobs

    def plan(self) -> RolloutPlan:
        """Return a plan without steps: what moves, what cannot, and what the operator has to know."""
        findings = [self._move(name).findings for name in stack_file.brokers(self._prepared.stack)]
        return RolloutPlan(
            differences=tuple(line for plan in findings for line in plan.differences),
            afterwards=tuple(line for plan in findings for line in plan.afterwards),
            refusals=tuple(line for plan in findings for line in plan.refusals),
            warnings=tuple(line for plan in findings for line in plan.warnings),
        )

    def is_due(self, name: str) -> bool:
        """Tell whether `plan` has found that this member's data has to move, and it has not yet."""
        return self._moves.get(name, _Move()).is_due

    def copy_ahead(self, name: str, say: Say) -> None:
        """Copy the data of a member that serves. Raises CommandFailed."""
        transfer.send_ahead(self._begin(name), name, say)

    def complete(self, name: str, say: Say) -> bool:
        """Stop this service if it is a member that moves, and bring the rest of its data over. Tell whether it was.

        If that fails, the member is started again where it was. Raises CommandFailed or OperationRefused.
        """
        move = self._move(name) if name in stack_file.brokers(self._prepared.stack) else _Move()
        if move.findings.refusals:
            raise OperationRefused("\n".join(move.findings.refusals))
        if move.holder and move.token:
            transfer.run(self._end(name, move.holder), MoveAction.RELEASE, move.token)
        if move.is_due:
            scale = partial(specs.scale, self._engine, self._service(name).id)
            transfer.hand_over(self._begin(name), name, partial(scale, 0), partial(scale, 1), say)
        self._moves[name] = _Move()
        return move.is_due

    def clear(self, say: Say) -> None:
        """Delete the marked copies on the hosts that members have left, or were to move to. Call it once all serve."""
        intent = self._intent()
        services = self._engine.services(self._stack) if intent.moving else {}
        for name in intent.moving.keys() & services.keys():
            present = self._present_host(services[name])
            for node in self._engine.nodes():
                if node.id in intent.moving[name] and node.id != present:
                    say(self._discard(name, node))
        if intent.moving:
            self._remember(replace(intent, moving={}))

    def _discard(self, name: str, node: Node) -> str:
        """Delete the copy on this host, and return a line about the outcome."""
        try:
            transfer.run(self._end(name, node), MoveAction.DISCARD)
        except (CommandFailed, PlatformUnavailable) as error:
            volumes = " ".join(shell_word(mount["Source"]) for mount in MemberData(self._service(name)).mounts)
            return f"{name}: a copy of its data, which cannot start, may be left in {volumes} on {error}"
        return f"{name}: its data is removed from {node.name}"

    def _begin(self, name: str) -> MoveRoute:
        """Record the hosts of this member's move, and return the way between them."""
        move = self._moves[name]
        assert move.holder is not None
        assert move.target is not None
        intent = self._intent()
        hosts = sorted({*intent.moving.get(name, ()), move.holder.id, move.target.id})
        self._remember(replace(intent, moving={**intent.moving, name: hosts}))
        target = self._end(name, move.target)
        return MoveRoute(self._end(name, move.holder), target, target.alias, PORT)

    def _move(self, name: str) -> _Move:
        if name not in self._moves:
            try:
                self._moves[name] = self._find(name)
            except CommandFailed as error:
                advice = f"If the image has an older rmqcluster, type:  {BUILD_UP}"
                self._moves[name] = _refused(name, [f"its data cannot be examined on {error}. {advice}"])
        return self._moves[name]

    def _find(self, name: str) -> _Move:
        """Work out whether the member changes its host, and where its data is."""
        service = self._engine.services(self._stack).get(name)
        if service is None or not MemberData(service).mounts:
            return _Move()
        wanted = self._prepared.stack["services"][name]
        nodes = self._engine.nodes()
        recorded = self._intent().moving.get(name, ())
        involved = [node for node in nodes if node.id in (*recorded, self._present_host(service))]
        is_edited = set(service.constraints) != set(wanted["deploy"].get("placement", {}).get("constraints", ()))
        is_known = preflight.is_placement_known(wanted)
        may_stay = is_known and all(preflight.may_run(wanted, node) for node in involved)
        if not recorded and (may_stay or not is_edited):
            return _Move()
        if not is_known:
            return _warned(name, "its data does not follow a placement by an engine's label or architecture")
        if MemberData(service).has_plugin_volume:
            return _warned(name, "its volume is a plugin's, so it is not copied: that has to bring it to the new host")
        targets = preflight.hosts_for(wanted, nodes)
        if len(targets) != 1:
            return _refused(name, ["to move it with its data, give it a placement that only one host fulfils"])
        return self._examine(service, targets[0], [node for node in involved if node != targets[0]])

    def _examine(self, service: Service, target: Node, others: Sequence[Node]) -> _Move:
        name = service.name
        state = self._volume_state(service, target)
        if self._has_external_volume(name) and state not in (0, host_job.NO_VOLUME):
            # Mounting it there could take it away from the running member.
            return _warned(name, f"its external volume may be shared, so it is not copied to {target.name}")
        is_mounted = state != host_job.NO_VOLUME or MemberData(service).has_volume_options
        ends = [replace(self._end(name, target), is_mounted=is_mounted)]
        ends += [self._end(name, node) for node in others if node.is_ready]
        if len({end.name for end in ends}) < len(ends):
            return _refused(name, ["its old and its new host have the same name. Give each host a name of its own"])
        inspected = {end.name: transfer.inspect(end) for end in ends}
        holder_name = copies.holder(inspected, target.name)
        absent = [node for node in others if not node.is_ready]
        if refusals := [*copies.refusals(inspected, target.name), *_unusable(absent, self._present_host(service))]:
            return _refused(name, refusals)
        if holder_name is None:
            hosts = ", ".join(node.name for node in absent)
            return (
                _warned(name, f"{hosts} is down, so it starts on {target.name} without its data") if hosts else _Move()
            )
        holder = next(end.node for end in ends if end.name == holder_name)
        findings = _findings(MemberData(service), holder, target, inspected[holder_name])
        return _Move(target, holder, inspected[holder_name].token, findings if holder != target else RolloutPlan())

    def _volume_state(self, service: Service, node: Node) -> int | None:
        """Return what `host_job.compare_volume` says of the member's volume there, or None if that is unknown."""
        mount = MemberData(service).mounts[0]
        if mount["Type"] != "volume":
            return None
        argv = host_job.command(host_job.compare_volume, mount["Source"], _PLAIN_VOLUME)
        image = self._prepared.stack["services"][service.name]["image"]
        outcomes = containers.on_hosts(self._engine, self._stack, image, argv, containers.START_SECONDS, [node.id])
        return outcomes[node.id].code if node.id in outcomes else None

    def _has_external_volume(self, name: str) -> bool:
        stack = self._prepared.stack
        return any(
            stack["volumes"][key].get("external") for key in stack_file.sources(stack["services"][name], "volumes")
        )

    def _present_host(self, service: Service) -> str:
        """Return the id of the host on which the service last had a container, or "" if Swarm knows of none."""
        return next((task.node_id for task in self._engine.tasks(service.id) if task.container), "")

    def _service(self, name: str) -> Service:
        return self._engine.services(self._stack)[name]

    def _end(self, name: str, node: Node) -> JobEnd:
        image = self._prepared.largest["services"][name]["image"]
        return JobEnd(self._engine, self._stack, image, MemberData(self._service(name)), node)


def _unusable(absent: Sequence[Node], present_host: str) -> Iterator[str]:
    """Yield a refusal if the member's last host lives, but runs no job."""
    for node in absent:
        if node.is_up and node.id == present_host:
            yield (
                f"its data is on {node.name}, which takes no tasks. Until it has moved, type:  "
                f"docker node update --availability active {shell_word(node.name)}"
            )


def _findings(data: MemberData, holder: Node, target: Node, copy: DataCopy) -> RolloutPlan:
    name = data.service.name
    size = mebibytes(copy.size_bytes)
    return RolloutPlan(
        differences=(f"{name}: moves from {holder.name} to {target.name}, with all its data ({size})",),
        afterwards=(f"Afterwards: {name} has its ports on {target.name}, and its data is removed from {holder.name}.",),
        warnings=tuple(
            f"{name}: what is mounted at {mount['Target']} is not RabbitMQ's data, and stays on {holder.name}"
            for mount in data.other_mounts
        ),
    )


def _refused(name: str, reasons: Sequence[str]) -> _Move:
    return _Move(findings=RolloutPlan(refusals=tuple(f"{name}: {reason}" for reason in reasons)))


def _warned(name: str, reason: str) -> _Move:
    return _Move(findings=RolloutPlan(warnings=(f"{name}: {reason}",)))
