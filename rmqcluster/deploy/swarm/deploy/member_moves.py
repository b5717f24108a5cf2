"""Moves the data of a member or of the task database along when its placement sends it to another host of the Swarm.

The intent lists the hosts of each move, because a stopped service no longer shows where it ran. Which of them has the
valid copy is read from their volumes.

A member may start without its data, since its peers have the rest. The database may not: see `database_host`.
"""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from rmqcluster.base.amounts import mebibytes
from rmqcluster.base.commands import BUILD_UP, DOWN, shell_word
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import Say
from rmqcluster.deploy.relocation import copies, transfer
from rmqcluster.deploy.relocation.copies import DataCopy, Role
from rmqcluster.deploy.relocation.transfer import MoveAction, MoveRoute
from rmqcluster.deploy.rollout.model import Intent, RolloutPlan
from rmqcluster.deploy.swarm import host_job
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.deploy import database_host
from rmqcluster.deploy.swarm.deploy.database_host import Loss
from rmqcluster.deploy.swarm.deploy.inside import POSTGRES
from rmqcluster.deploy.swarm.deploy.move_jobs import PORT, DatabaseData, JobEnd, ServiceData, data_of
from rmqcluster.deploy.swarm.deploy.up import Prepared
from rmqcluster.deploy.swarm.engine import containers, specs
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import MEMBERS, Node, Service
from rmqcluster.deploy.swarm.project import preflight
from rmqcluster.errors import CommandFailed, OperationRefused, PlatformUnavailable

_PLAIN_VOLUME = json.dumps({"Driver": "local", "Options": {}, "Labels": {}})
_ONE_HOST = "to move it with its data, give it a placement that only one host fulfils"
_PLUGIN = "its volume is a plugin's, so it is not copied: that has to bring it to the new host"
STOP_SECONDS = 600.0  # longer than any grace period that a server is likely to have


@dataclass(frozen=True, slots=True)
class _Move:
    """What has to happen to one service's data. Without a `holder`, there is none to bring along.

    The database is tied to the `target`, so it has one even if it stays.
    """

    target: Node | None = None
    holder: Node | None = None
    token: str = ""  # of a complete copy that still has its mark
    findings: RolloutPlan = field(default_factory=RolloutPlan)
    leftovers: Sequence[str] = ()  # the ids of the hosts with a marked copy that the intent does not list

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
        self._names = [*stack_file.brokers(prepared.stack), *({POSTGRES} & prepared.stack["services"].keys())]
        self._abandons_database = False

    def plan(self, *, abandons_database: bool = False) -> RolloutPlan:
        """Return a plan without steps: what moves, what cannot, and what the operator has to know.

        With `abandons_database`, PostgreSQL may start without the data of a host that is lost.
        """
        self._abandons_database = abandons_database
        findings = [self._move(name).findings for name in self._names]
        return RolloutPlan(
            differences=tuple(line for plan in findings for line in plan.differences),
            afterwards=tuple(line for plan in findings for line in plan.afterwards),
            refusals=tuple(line for plan in findings for line in plan.refusals),
            warnings=tuple(line for plan in findings for line in plan.warnings),
        )

    def is_due(self, name: str) -> bool:
        """Tell whether `plan` has found that this member's data has to move, and it has not yet."""
        return self._moves.get(name, _Move()).is_due

    def missing_tie(self, service: Service) -> tuple[str, ...]:
        """Return a line for the plan if this is the database, and it is not tied to the host that `plan` has found."""
        host = self._database_host(service.name)
        if host is None or database_host.tied_to(service) == {host.id}:
            return ()
        return (f"is tied to {host.name}, so that Swarm cannot start it away from its data",)

    def tied(self, stack: stack_file.Stack) -> stack_file.Stack:
        """Return the stack that is about to be deployed, with the database tied to its host."""
        host = self._database_host(POSTGRES)
        if host is None or POSTGRES not in stack["services"]:
            return stack
        database = database_host.tied(stack["services"][POSTGRES], host)
        return {**stack, "services": {**stack["services"], POSTGRES: database}}

    def note_running(self, names: Sequence[str]) -> None:
        """Find the host of a new database that Swarm has placed by itself, so that the next step can tie it."""
        if POSTGRES in names and self._database_host(POSTGRES) is None and self._data(POSTGRES).is_local:
            present = self._present_host(self._service(POSTGRES))
            self._moves[POSTGRES] = _Move(next((node for node in self._engine.nodes() if node.id == present), None))

    def _database_host(self, name: str) -> Node | None:
        return self._moves.get(name, _Move()).target if name == POSTGRES else None

    def copy_ahead(self, name: str, say: Say) -> None:
        """Copy the data of a member that serves. Raises CommandFailed."""
        transfer.send_ahead(self._begin(name), name, say)

    def complete(self, name: str, say: Say) -> bool:
        """Stop this service if its data moves, and bring the rest of that over. Tell whether it did.

        If that fails, the service is started again where it was. Raises CommandFailed or OperationRefused.
        """
        move = self._move(name) if name in self._names else _Move()
        if move.findings.refusals:
            raise OperationRefused("\n".join(move.findings.refusals))
        if move.holder and move.token:
            transfer.run(self._end(name, move.holder), MoveAction.RELEASE, move.token)
        if move.is_due:
            self._hand_over(name, say)
        if move.leftovers:
            self._record_hosts(name, move.leftovers)
        if name == POSTGRES and move.target:
            database_host.record(self._engine, self._stack, move.target)
        self._moves[name] = _Move(move.target)
        return move.is_due

    def _hand_over(self, name: str, say: Say) -> None:
        route = self._begin(name)
        service = self._service(name)
        scale = partial(specs.scale, self._engine, service.id)
        if name != POSTGRES:
            transfer.hand_over(route, name, partial(scale, 0), partial(scale, 1), say)
            return

        # The deployed entrypoint may be the operator's own, or an earlier release's, and heed neither lock nor mark.
        def stop() -> None:
            scale(0)
            if Retry(STOP_SECONDS, containers.POLL_SECONDS).until_gone(partial(self._has_container, service, route)):
                raise CommandFailed(f"it has not stopped within {STOP_SECONDS:g} s")

        def start() -> None:
            if transfer.inspect(route.source).role is not Role.UNMARKED:
                raise OperationRefused(f"its data has left {route.source.name}")
            scale(1)

        if self._has_container(service, route):
            transfer.send_ahead(route, name, lambda progress: say(f"  {name}: {progress}"))
        transfer.hand_over(route, name, stop, start, say)

    def _has_container(self, service: Service, route: MoveRoute) -> bool:
        """Tell whether a container of the service may still run on the host that the data leaves."""
        hosts = {node.id for node in self._engine.nodes() if node.is_up and node.name == route.source.name}
        return any(task.node_id in hosts and not task.is_over for task in self._engine.tasks(service.id))

    def clear(self, say: Say) -> None:
        """Delete the marked copies on the hosts that services have left, or were to move to. Call it once all serve."""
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
            volumes = " ".join(shell_word(mount["Source"]) for mount in self._data(name).mounts)
            return f"{name}: a copy of its data, which cannot start, may be left in {volumes} on {error}"
        return f"{name}: its data is removed from {node.name}"

    def _begin(self, name: str) -> MoveRoute:
        """Record the hosts of this service's move, and return the way between them."""
        move = self._moves[name]
        assert move.holder is not None
        assert move.target is not None
        self._record_hosts(name, (move.holder.id, move.target.id))
        target = self._end(name, move.target)
        return MoveRoute(self._end(name, move.holder), target, target.alias, PORT)

    def _record_hosts(self, name: str, node_ids: Sequence[str]) -> None:
        intent = self._intent()
        hosts = sorted({*intent.moving.get(name, ()), *node_ids})
        self._remember(replace(intent, moving={**intent.moving, name: hosts}))

    def _move(self, name: str) -> _Move:
        if name not in self._moves:
            try:
                self._moves[name] = self._find_database() if name == POSTGRES else self._find(name)
            except CommandFailed as error:
                advice = f"If the image has an older rmqcluster, type:  {BUILD_UP}"
                self._moves[name] = _refused(name, [f"its data cannot be examined on {error}. {advice}"])
        return self._moves[name]

    def _find(self, name: str) -> _Move:
        """Work out whether the member changes its host, and where its data is."""
        service = self._engine.services(self._stack).get(name)
        if service is None or not data_of(service).mounts:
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
        if data_of(service).has_plugin_volume:
            return _warned(name, _PLUGIN)
        targets = preflight.hosts_for(wanted, nodes)
        if len(targets) != 1:
            return _refused(name, [_ONE_HOST])
        return self._examine(service, targets[0], [node for node in involved if node != targets[0]])

    def _find_database(self) -> _Move:
        """Work out on which host the database is to run, and where its data is."""
        service = self._engine.services(self._stack).get(POSTGRES)
        wanted = self._prepared.stack["services"][POSTGRES]
        data = self._data(POSTGRES)
        if not data.is_local:
            return self._find(POSTGRES) if data.has_plugin_volume else _Move()
        nodes = self._engine.nodes()
        homes = database_host.labelled(self._stack, nodes)
        if service:
            homes |= database_host.tied_to(service) or {self._present_host(service)} - {""}
        involved = [node for node in nodes if node.id in (*homes, *self._intent().moving.get(POSTGRES, ()))]
        if drained := [node for node in involved if node.id in homes and node.is_up and not node.is_ready]:
            may_wait = not service and len(homes) == 1 and preflight.may_run(wanted, drained[0])
            return _Move(drained[0]) if may_wait else _refused(POSTGRES, [database_host.takes_no_tasks(drained[0])])
        loss = Loss.among(homes, nodes, service)
        if service is None or not homes:
            return self._find_stopped_database(wanted, homes, loss)
        allowed = preflight.hosts_for(wanted, nodes)
        targets = [node for node in allowed if node.id in homes] or allowed
        if not loss and len(involved) == 1 and targets == involved:
            return self._staying(service, wanted, targets[0])
        if not targets or (len(targets) > 1 and not loss):
            return _refused(POSTGRES, [_ONE_HOST])
        target = next((node for node in targets if loss and loss.name == node.name), targets[0])
        move = self._examine(service, target, [node for node in involved if node != target])
        return self._after_loss(move, target, loss) if loss else replace(move, target=target)

    def _staying(self, service: Service, wanted: Mapping[str, Any], host: Node) -> _Move:
        is_new = not set(wanted["deploy"].get("placement", {}).get("constraints", ())) <= set(service.constraints)
        if preflight.is_placement_known(wanted) or not is_new:
            return _Move(host)
        reason = f"its data does not follow a placement by an engine's label or architecture: it stays on {host.name}"
        return replace(_warned(POSTGRES, reason), target=host)

    def _after_loss(self, move: _Move, target: Node, loss: Loss) -> _Move:
        """Refuse to start the database without the data of a lost host, unless the operator abandons that."""
        has_arrived = target.id in self._intent().moving.get(POSTGRES, ())
        has_rejoined = target.name == loss.name  # under a new id
        if move.findings.refusals or (move.holder == target and (has_arrived or has_rejoined)):
            return move
        if not self._abandons_database:
            return _refused(POSTGRES, [loss.refusal(target)])
        warnings = (f"{POSTGRES}: {loss.warning(target)}",)
        return replace(move, target=target, findings=replace(move.findings, warnings=warnings))

    def _find_stopped_database(self, wanted: Mapping[str, Any], homes: set[str], loss: Loss | None) -> _Move:
        """Find the host for a database that has no service, as after `down`, by looking for its volume on all hosts.

        Its data cannot move then, because the hosts have no network in common.
        """
        nodes = self._engine.nodes()
        allowed = sorted(preflight.hosts_for(wanted, nodes), key=lambda node: node.id not in homes)
        if len(nodes) == 1 or not allowed:
            return _Move(next(iter(allowed), None))
        states = self._volume_states(POSTGRES)
        with_volume = {node_id for node_id, state in states.items() if state in (0, host_job.OTHER_VOLUME)}
        with_volume |= {node_id for node_id in homes if states.get(node_id) != host_job.NO_VOLUME}
        hosts = {node.id: node for node in nodes if node.id in with_volume and node.is_ready}
        if not loss and len(hosts) == 1 and (host := next(iter(hosts.values()))) in allowed:
            return _Move(host)
        inspected = {node.id: transfer.inspect(self._end(POSTGRES, node)) for node in hosts.values()}
        allowed_ids = [node.id for node in allowed]
        # An abandoned database gives way to one on an allowed host, which the operator may have copied there.
        preferred = [*allowed_ids, *homes] if self._abandons_database else [*homes, *allowed_ids]
        holder = hosts.get(database_host.holder(inspected, preferred) or "")
        if holder and holder not in allowed and not loss:
            return _refused(POSTGRES, [database_host.start_there_first(holder)])
        holder = holder if holder in allowed else None
        target = holder or allowed[0]
        marked = [node_id for node_id, copy in inspected.items() if copy.is_marked]
        if holder is None and marked and (target.id in marked or not self._abandons_database):
            name = hosts[marked[0]].name
            return _refused(POSTGRES, list(copies.refusals({name: inspected[marked[0]]}, name)))
        move = _Move(target, holder, inspected[holder.id].token if holder else "", leftovers=marked)
        if loss:
            return self._after_loss(move, target, loss)
        return move if holder or preflight.is_placement_known(wanted) else _Move()

    def _examine(self, service: Service, target: Node, others: Sequence[Node]) -> _Move:
        name = service.name
        state = self._volume_states(name, [target.id]).get(target.id)
        if self._has_external_volume(name) and state not in (0, host_job.NO_VOLUME):
            # Mounting it there could take it away from the running member.
            reason = f"its external volume may be shared, so it is not copied to {target.name}"
            advice = f"Once the data is in the volume there, type:  {DOWN}  and then:  {database_host.ABANDON}"
            return _refused(name, [f"{reason}. {advice}"]) if name == POSTGRES else _warned(name, reason)
        is_mounted = state != host_job.NO_VOLUME or data_of(service).has_volume_options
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
        findings = _findings(data_of(service), holder, target, inspected[holder_name])
        return _Move(target, holder, inspected[holder_name].token, findings if holder != target else RolloutPlan())

    def _volume_states(self, name: str, only: Sequence[str] = ()) -> dict[str, int]:
        """Return what `host_job.compare_volume` says of the service's volume, by the id of each host that answers."""
        mount = self._data(name).mounts[0]
        if mount["Type"] != "volume":
            return {}
        argv = host_job.command(host_job.compare_volume, mount["Source"], _PLAIN_VOLUME)
        outcomes = containers.on_hosts(
            self._engine, self._stack, self._image(name), argv, containers.START_SECONDS, only
        )
        return {node_id: outcome.code for node_id, outcome in outcomes.items()}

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

    def _data(self, name: str) -> ServiceData:
        service = self._engine.services(self._stack).get(name)
        return data_of(service) if service else DatabaseData.wanted(self._stack, self._prepared.stack, name)

    def _image(self, name: str) -> str:
        """Return the image for the jobs, which has to have rmqcluster."""
        return str(self._prepared.largest["services"][name if name in MEMBERS else MEMBERS[0]]["image"])

    def _end(self, name: str, node: Node) -> JobEnd:
        return JobEnd(self._engine, self._stack, self._image(name), self._data(name), node)


def _unusable(absent: Sequence[Node], present_host: str) -> Iterator[str]:
    """Yield a refusal if the service's last host lives, but runs no job."""
    for node in absent:
        if node.is_up and node.id == present_host:
            yield database_host.takes_no_tasks(node)


def _findings(data: ServiceData, holder: Node, target: Node, copy: DataCopy) -> RolloutPlan:
    name = data.name
    size = mebibytes(copy.size_bytes)
    return RolloutPlan(
        differences=(f"{name}: moves from {holder.name} to {target.name}, with all its data ({size})",),
        afterwards=(f"Afterwards: {name} has its ports on {target.name}, and its data is removed from {holder.name}.",),
        warnings=tuple(
            f"{name}: what is mounted at {mount['Target']} is not part of its data, and stays on {holder.name}"
            for mount in data.other_mounts
        ),
    )


def _refused(name: str, reasons: Sequence[str]) -> _Move:
    return _Move(findings=RolloutPlan(refusals=tuple(f"{name}: {reason}" for reason in reasons)))


def _warned(name: str, reason: str) -> _Move:
    return _Move(findings=RolloutPlan(warnings=(f"{name}: {reason}",)))
