"""Implements a rollout's `Platform` for Swarm: it observes the stack, and makes the moves that were planned.

The terms are those of `deploy.rollout.model`:

- A *seat* is one possible member, as it is deployed and as it is wanted. Each member is a Swarm service.
- A *companion* is any other service. An *early* one is deployed before the members.
- A *credential* is a new secret that its server has to accept before any client uses it.
- The *intent* is what a rollout has to remember because it cannot be observed. It is a label of the config
  `STACK_change`.

The *probe* is a temporary container in which the rollout runs its commands, and a *task* is one container of a service.
"""

import hashlib
import threading
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from functools import cache, partial
from typing import Any

from rmqcluster.base.commands import UP
from rmqcluster.base.process import programs
from rmqcluster.base.process.programs import Completed
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import Say
from rmqcluster.cluster.core.hosts import MEMBERS_VARIABLE
from rmqcluster.cluster.core.logins import AMQP, AMQPS
from rmqcluster.deploy.rollout import named_version
from rmqcluster.deploy.rollout.applications import provision_input
from rmqcluster.deploy.rollout.model import (
    COOKIE,
    SILENCE_SECONDS,
    Companion,
    Credential,
    Deployment,
    Intent,
    PluginChange,
    Seat,
)
from rmqcluster.deploy.rollout.results import check_switched
from rmqcluster.deploy.rollout.rotation import CREDENTIALS, POSTGRES_PASS, REDIS_PASS
from rmqcluster.deploy.swarm.compose import by_hand, stack_file
from rmqcluster.deploy.swarm.deploy import changes, credentials, reclaim, refusals, rotation
from rmqcluster.deploy.swarm.deploy.inside import POSTGRES, REDIS
from rmqcluster.deploy.swarm.deploy.member_moves import SwarmMoves
from rmqcluster.deploy.swarm.deploy.up import Prepared
from rmqcluster.deploy.swarm.engine import containers, specs
from rmqcluster.deploy.swarm.engine.client import Engine, docker_errors
from rmqcluster.deploy.swarm.engine.service_progress import (
    FAILURES_MAX,
    await_running,
    explain,
    in_words,
    on_ready_hosts,
)
from rmqcluster.deploy.swarm.facts import (
    BROKER_ROLE,
    DEFAULT_SIZE,
    GLOBAL_ROLES,
    MEMBERS,
    PROXY,
    REDIS_ROLE,
    ROLE_LABEL,
    SCHEDULER_ROLE,
    STACK_LABEL,
    WORKER_ROLE,
    Missing,
    Service,
    SwarmTask,
)
from rmqcluster.deploy.swarm.images import image_facts
from rmqcluster.deploy.swarm.project import tls_stages
from rmqcluster.deploy.swarm.project.ports import AMQP_PORTS
from rmqcluster.deploy.swarm.project.preflight import fulfils
from rmqcluster.deploy.swarm.project.wanted import brokers
from rmqcluster.errors import ExitCode, OperationRefused

INTENT_LABEL = "rmqcluster.intent"
EARLY = (REDIS, POSTGRES)  # the servers that have to run before the members start
RUN_SECONDS = 300.0  # the timeout for `switch-cookie` and `survey --schedulers`, and for companions to start
OF_ROLLOUT = "rollout"  # labels the probe of a command that holds the stack's lock
LIFE_SECONDS = 86400  # such a probe ends by itself after this time


class SwarmPlatform:
    """The platform for a rollout of one stack.

    `prepared` is the wanted stack. Without it, everything is wanted as it is deployed. `guard` is called before a
    service, a credential or the intent is changed, and before a command with `--yes` is run. A command that holds the
    stack's lock sets it to a check that it still does.
    """

    def __init__(self, engine: Engine, stack: str, prepared: Prepared | None, say: Say) -> None:
        self._engine = engine
        self._stack = stack
        self._prepared = prepared
        self._say = say
        self._wanted: Mapping[str, Any] = prepared.stack["services"] if prepared else {}
        self._fingerprints = rotation.fingerprints(prepared.project) if prepared else {}
        self._ignored: dict[str, set[str]] = {}  # by service: ids of earlier tasks, whose failures do not count
        self._versions: dict[str, str | None] = {}  # RabbitMQ's version, by image
        self._old_tasks: dict[str, str] = {}  # by service: the id of the task that a deployment replaces
        self._had_members = False
        self._naming_advice = named_version.env_advice(prepared.version, prepared.given.variables) if prepared else ""
        self._is_probe_outdated = False
        # The credentials that this command has installed. Redis loses a new password when it restarts, so its
        # entry has the id of its task at that time. The other entries are empty.
        self._installed: dict[str, str] = {}
        self._content = cache(partial(specs.config_content, engine))
        self._last_version = cache(partial(image_facts.last_version, engine, stack, prepared.stack if prepared else {}))
        self.deployed: set[str] = set()  # the services that this command has deployed
        self.guard: Callable[[], None] = lambda: None
        self.moves = SwarmMoves(engine, prepared, self._intent, self.remember) if prepared else None
        services = engine.services(stack)
        members = [name for name in MEMBERS if name in self._wanted or name in services]
        environment = {MEMBERS_VARIABLE: ",".join(map(_node_name, members))}
        if prepared:
            environment["RMQCLUSTER_SIZE"] = str(prepared.project.size)
        self.probe = Probe(engine, stack, self._wanted[MEMBERS[0]]["image"] if prepared else "", environment)

    def observe(self) -> Deployment:
        """Return what is deployed and what is wanted.

        Raises OperationRefused if the stack has been removed since the last call.
        """
        services = self._engine.services(self._stack)
        prepared = self._prepared
        has_members = not services.keys().isdisjoint(MEMBERS)
        if self._had_members and not has_members:
            raise OperationRefused(f"stack {self._stack} was removed in the meantime. Type:  {UP}")
        self._had_members = has_members
        hosts = {node.id: node.name for node in self._engine.nodes()}
        seats = tuple(self._seat(name, services.get(name), hosts) for name in MEMBERS)
        intent = self._intent()
        due_credentials = self._due_credentials(services, seats, intent)
        companions = self._companions(services, due_credentials) if prepared else ()
        has_proxy = PROXY in services and services[PROXY].is_proxy
        keeps_proxy = has_proxy and all(companion.name != PROXY for companion in companions)
        return Deployment(
            seats=seats,
            credentials=self._pending_credentials(due_credentials),
            size=prepared.project.size if prepared else None,
            version=prepared.version if prepared else None,
            is_new=False if has_members else self._is_new(seats),
            naming_advice=self._naming_advice,
            companions=companions,
            permitted=prepared.permitted if prepared else frozenset(),
            intent=intent,
            fingerprints=self._fingerprints,
            can_define=prepared is not None and prepared.definitions is not None,
            has_applications=prepared is not None and prepared.applications is not None,
            proxy=_addresses(PROXY) if keeps_proxy else {},
            has_expired_certificate=any(
                tls_stages.has_expired(server, datetime.now(UTC))
                for server in tls_stages.having_role(services, BROKER_ROLE, REDIS_ROLE)
            ),
        )

    def invoke(self, arguments: Sequence[str], seconds: float) -> Completed:
        """Run a command of rmqcluster in the probe."""
        return self.probe.invoke(self._source(arguments), arguments, seconds)

    def note_schedulers(self) -> None:
        """Tell the members how many schedulers to expect.

        This goes through Redis, because a setting would restart the brokers whenever TASKS is switched.
        """
        service = self._wanted.get(SCHEDULER_ROLE)
        count = stack_file.expected_tasks(service) if service else 0
        count = 1 if count is None else count  # the file gives no number, as for a global service
        # `survey` normally only reads. With this option, it also writes the number to Redis.
        answer = self.invoke(("survey", f"--schedulers={count}"), RUN_SECONDS)
        if answer.code != ExitCode.OK:
            self._say(f"the members could not be told whether to expect schedulers. Once Redis answers, type:  {UP}")

    def define(self, arguments: Sequence[str], say: Say) -> Completed:
        """Run `provision` on the wanted definitions in the probe, and pass its progress to `say`."""
        definitions = self._prepared.definitions if self._prepared else None
        assert self._prepared is not None
        assert definitions is not None
        if "--yes" in arguments:  # a new password has its secret from now on, although no member mounts it yet
            self.guard()
            self._make_secrets(self._prepared)
        if self._is_probe_outdated:  # the definitions depend on the members' settings, which have changed
            self._is_probe_outdated = False
            self.probe.renew()
        command = ("provision", "--file=-", f"--quorum-vhosts={definitions.quorum_vhosts}", *arguments)
        content = provision_input(arguments, self._prepared.applications or {}, definitions.content)
        return self.probe.follow(self._source(arguments), command, content, say)

    def remember(self, intent: Intent) -> None:
        """Store the intent in Swarm, where every manager can read it. An empty intent removes the record."""
        self.guard()
        name = f"{self._stack}_change"
        text = intent.as_text()
        record = specs.find_config(self._engine, name)
        labels = {STACK_LABEL: self._stack, INTENT_LABEL: text}
        if record is not None and text:
            specs.relabel_config(self._engine, record, labels)
        elif record is not None:
            self._engine.remove_configs([str(record["ID"])])
        elif text:
            with docker_errors():
                self._engine.api.create_config(name, b"an unfinished change: see the labels\n", labels=labels)

    def copy_ahead(self, name: str, say: Say) -> None:
        assert self.moves is not None
        self.moves.copy_ahead(name, say)

    def deploy(self, names: Sequence[str]) -> None:
        """Deploy these services as they are wanted, and wait until Redis and PostgreSQL run if they are among them.

        A member that is deployed already is restarted even if nothing about it has changed.
        """
        self.guard()
        engine = self._engine
        moved = [name for name in names if self.moves and self.moves.complete(name, self._say)]
        before = self._engine.services(self._stack)
        for name in names:
            self._ignore_tasks(name, before.get(name))
        replaced_tasks: dict[str, str] = {}
        if self._prepared:
            replaced_tasks = replaced(engine, self._stack, names, partial(self._deploy, self._prepared, names))
            self._old_tasks |= replaced_tasks
        # Swarm restarts a member by itself if its template has changed, or if it has to move to another host. Force
        # a restart only of the other members. Forcing counts as a second update of the service, and a rollback undoes
        # only the last update, so it would no longer undo the real change.
        for name, new in engine.services(self._stack).items():
            old = before.get(name) if name in names and name in MEMBERS else None
            if old and new.template == old.template:
                is_moving = (name in replaced_tasks or name in moved) and new.constraints != old.constraints
                if not is_moving:
                    engine.force(new)
        self.deployed.update(names)
        self._is_probe_outdated |= MEMBERS[0] in names and MEMBERS[0] in before
        self.await_companions([name for name in names if name in EARLY])
        if self.moves:
            self.moves.note_running(names)

    def install(self, credential: str) -> None:
        """Make the running members, Redis or PostgreSQL accept the new value of a credential."""
        assert self._prepared is not None
        self.guard()
        self._make_secrets(self._prepared)
        secret = self._fingerprints[credential]
        redis_task = self._redis_task(self._engine.services(self._stack)) if credential == REDIS_PASS else ""
        if credential == COOKIE:
            check_switched(self.invoke(("switch-cookie", containers.mounted(secret), "--yes", "--json"), RUN_SECONDS))
        elif credential == REDIS_PASS:
            credentials.add_to_redis(self._engine, self._stack, secret, self._wanted[MEMBERS[0]]["environment"])
        else:
            credentials.set_in_postgres(self._engine, self._stack, secret)
        self._installed[credential] = redis_task

    def roll_back(self, name: str) -> None:
        """Restart a member as it was before its last update."""
        self.guard()
        if service := self._engine.services(self._stack).get(name):
            self._ignore_tasks(name, service)
            specs.roll_back(self._engine, service.id)

    def remove(self, names: Sequence[str]) -> None:
        """Remove these services. Their volumes stay."""
        self.guard()
        for name, service in self._engine.services(self._stack).items():
            if name in names:
                with suppress(Missing):
                    self._engine.remove_service(service.id)

    def await_companions(self, names: Sequence[str]) -> None:
        """Wait until these companions run. Raises NotRunning.

        It skips members, jobs, services that may end or have no replicas, and global services of the user's.
        """
        long_running = [name for name in names if name not in MEMBERS and stack_file.expected_tasks(self._wanted[name])]
        long_running += [name for name in names if stack_file.role(self._wanted[name]) in GLOBAL_ROLES]
        await_running(self._engine, self._stack, long_running, RUN_SECONDS, self._say, self._old_tasks)

    def clear_moves(self) -> None:
        """Delete the copies that members or the database have left behind on other hosts."""
        if self.moves:
            self.moves.clear(self._say)

    def _intent(self) -> Intent:
        record = specs.find_config(self._engine, f"{self._stack}_change")
        return Intent.from_text(specs.labels_of(record).get(INTENT_LABEL, "")) if record else Intent()

    def _source(self, arguments: Sequence[str]) -> tuple[str, str]:
        """Return the member to copy the probe from, and a text that changes with its secrets or TLS stage.

        If the command has `--yes`, and so will change something, this calls `guard` first.
        """
        if "--yes" in arguments:
            self.guard()
        services = self._engine.services(self._stack)
        source = next((services[name] for name in MEMBERS if name in services), None)
        if source is None:
            raise Missing(f"no member of stack {self._stack} is deployed. Type:  {UP}")
        cookies = sorted(name for name in self._engine.secrets(self._stack) if containers.COOKIE_KEY in name)
        borrowed = _container(source).get("Secrets"), cookies, tls_stages.stage_of(source)
        return source.name, str(borrowed)

    def _deploy(self, prepared: Prepared, names: Sequence[str]) -> None:
        """Run `docker stack deploy` for only these services.

        With the whole stack, a broker that was changed by hand would be restarted out of turn.
        """
        self._make_secrets(prepared)
        for name, service in self._engine.services(self._stack).items():
            if name in names and by_hand.IMAGE in (by_hand.changes(service) or ()):
                specs.forget_deployed_image(self._engine, service.id)
        assert self.moves is not None
        text = stack_file.text(self.moves.tied(stack_file.part(prepared.deployable(prepared.largest), names)))
        self._engine.deploy(self._stack, text, str(prepared.project.directory))

    def _make_secrets(self, prepared: Prepared) -> None:
        """Create those of the secrets from `.env`, and of the backup service, that Swarm does not have yet."""
        existing = self._engine.secrets(self._stack)
        backups = prepared.project.backups
        wanted: dict[str, str | bytes] = {**prepared.project.secrets()}
        wanted |= backups.secrets(self._stack) if backups else {}
        for name, value in wanted.items():
            if name not in existing:
                self._engine.make_secret(self._stack, name, value)

    def _due_credentials(
        self, services: Mapping[str, Service], seats: Sequence[Seat], intent: Intent
    ) -> dict[str, str]:
        """Return the credentials that their server has to be told to accept, because it may have another value.

        The keys are the credentials' names. The value for Redis' password is the id of Redis' running task: Redis
        forgets an installed password when it restarts, and a new id reveals that. The other values are "".
        """
        # A rotation is abandoned if `.env` no longer has the value that it began to install. The server may
        # already have taken that value, so it needs the wanted one even if its service looks unchanged.
        abandoned = {
            name
            for name, fingerprint in intent.rotating.items()
            if self._fingerprints.get(name, fingerprint) != fingerprint
        }
        due = {COOKIE: ""} if COOKIE in abandoned or any(COOKIE in seat.secrets for seat in seats) else {}
        if REDIS_PASS in self._changed_secrets(services.get(REDIS)) and any(seat.deployed for seat in seats):
            due[REDIS_PASS] = self._redis_task(services)
        login_changes = refusals.login_changes(self._prepared.stack, services) if self._prepared else []
        # PostgreSQL's password is installed only if the rest of its login stays the same. A change of the rest is no
        # rotation, and `refusals` deals with it.
        if login_changes == [POSTGRES_PASS] or (
            POSTGRES_PASS in abandoned and POSTGRES in services and not login_changes
        ):
            due[POSTGRES_PASS] = ""
        # Only a secret that has a wanted value, and so a fingerprint, can be installed.
        return {name: task for name, task in due.items() if name in self._fingerprints}

    def _pending_credentials(self, due: Mapping[str, str]) -> tuple[Credential, ...]:
        """Return the due credentials that this command has not installed yet, or that Redis has lost by restarting."""
        return tuple(
            credential
            for name, credential in CREDENTIALS.items()
            if name in due and self._installed.get(name) != due[name]
        )

    def _redis_task(self, services: Mapping[str, Service]) -> str:
        """Return the id of Redis' running task, or "" if there is none."""
        return next((task.id for task in self._engine.tasks(services[REDIS].id) if task.runs), "")

    def _is_new(self, seats: Sequence[Seat]) -> bool | None:
        """Tell whether no member of an undeployed stack has data, on whichever host.

        Searching the other hosts takes a job on each. So this returns None unless a refusal depends on the answer.
        """
        prepared = self._prepared
        if any(seat.version for seat in seats):
            return False
        if prepared is None or not named_version.refusal(prepared.version, self._naming_advice):
            return None
        return not any(reclaim.member_volumes(self._engine, prepared))

    def _changed_secrets(self, service: Service | None) -> tuple[str, ...]:
        """Return the secrets for which the service is to get a new value."""
        return changes.changed_secrets(self._prepared, service) if self._prepared and service else ()

    def _seat(self, name: str, service: Service | None, hosts: Mapping[str, str]) -> Seat:
        """Describe one possible member. `service` is None if it is not deployed; `hosts` has names by node id."""
        wanted = name in self._wanted if self._prepared else service is not None
        if service is None:
            return Seat(name, _node_name(name), wanted, version=self._last_version(name) if wanted else None)
        tasks = _serving_first(self._engine, service)
        newest = tasks[0] if tasks else None
        environment = dict(line.partition("=")[::2] for line in _container(service).get("Env") or ())
        size = environment.get("RMQCLUSTER_SIZE", "")
        changes_host = self.moves is not None and self.moves.is_due(name)
        return Seat(
            name,
            _node_name(name),
            wanted,
            deployed=True,
            has_data_to_copy=changes_host,
            changes_host=changes_host,
            only_renews_certificates=self._prepared is not None
            and changes.only_renews_certificates(self._prepared, service),
            runs=newest is not None and newest.runs,
            revision=hashlib.sha256(repr((service.template, service.constraints)).encode()).hexdigest()[:12],
            instance=newest.id if newest else "",
            version=self._version(service),
            size=int(size) if size.isdecimal() else DEFAULT_SIZE,
            differences=self._differences(service),
            definitions=self._differences(service, of_definitions=True),
            applications=changes.changed_applications(self._prepared, service) if self._prepared else (),
            secrets=self._changed_secrets(service),
            progress=_progress(tasks, hosts),
            failure=self._failure(service, tasks, hosts),
            together=self._why_restart_together(service),
            addresses=_addresses(name),
            plugins=changes.changed_plugins(self._prepared, service, self._content)
            if self._prepared
            else PluginChange(),
        )

    def _why_restart_together(self, service: Service) -> str:
        """Return why all members have to restart at once, or "" if they need not.

        The reason is a change of TLS between them, or a certificate that has expired.
        """
        return tls_stages.together(service, self._prepared.project.tls, datetime.now(UTC)) if self._prepared else ""

    def _version(self, service: Service) -> str | None:
        """Return the version of RabbitMQ in the service's image, or None if it is unknown."""
        if service.image not in self._versions:
            facts = image_facts.deployed(self._engine, self._stack, service)
            self._versions[service.image] = facts.rabbitmq_version if facts else None
        return self._versions[service.image]

    def _differences(self, service: Service, *, of_definitions: bool = False) -> tuple[str, ...]:
        """List how the service differs from what is wanted: either in its definitions, or in everything else."""
        if self._prepared is None:
            return ()
        return changes.differences(
            self._prepared,
            service,
            self._content,
            of_definitions=of_definitions,
            is_fresh=service.name in self.deployed,
        )

    def _ignore_tasks(self, name: str, service: Service | None) -> None:
        """Ignore the service's current tasks from now on: they predate the update that is about to be made."""
        self._ignored[name] = {task.id for task in self._engine.tasks(service.id)} if service else set()

    def _failure(self, service: Service, tasks: Sequence[SwarmTask], hosts: Mapping[str, str]) -> str:
        """Explain why Swarm cannot keep the service running, or return "" if there is no sign of that.

        Only tasks that failed while this command was watching count.
        """
        ignored_ids = self._ignored.setdefault(service.name, {task.id for task in tasks if task.has_failed})
        failed = [task for task in tasks if task.has_failed and task.id not in ignored_ids]
        if len(failed) >= FAILURES_MAX or (failed and service.update == "paused" and not tasks[0].runs):
            return explain(self._engine, self._stack, service, failed[0], hosts)
        return ""

    def _can_resume(self, service: Service) -> bool:
        """Tell whether this is the proxy, with an update that was paused part-way and can safely go on.

        It cannot while the proxy is failing on any host, because going on would stop the next one too.
        """
        if not service.is_proxy or service.update != "paused" or service.name in self.deployed:
            return False
        return all(task.runs for task in on_ready_hosts(self._engine.tasks(service.id), self._engine.nodes()))

    def _companions(self, services: Mapping[str, Service], due: Mapping[str, str]) -> tuple[Companion, ...]:
        """Return the services other than members that have to be deployed or removed."""
        assert self._prepared is not None
        assert self.moves is not None
        # A server whose password is changing is not deployed early: a restart with the new password would lock
        # out the clients that still have the old one.
        early = [name for name, secret in ((REDIS, REDIS_PASS), (POSTGRES, POSTGRES_PASS)) if secret not in due]
        if PROXY in services and services[PROXY].is_proxy and set(brokers(self._prepared.stack)) - services.keys():
            early.append(PROXY)  # it has to know the new members before the old ones restart
        companions = []
        for name in self._wanted.keys() - brokers(self._prepared.stack):
            service = services.get(name)
            if differences := (*self._differences(service), *self.moves.missing_tie(service)) if service else ("new",):
                logs_in = stack_file.role(self._wanted[name]) in (SCHEDULER_ROLE, WORKER_ROLE)
                awaits_account = logs_in and name not in services
                companions.append(Companion(name, differences, early=name in early, awaits_account=awaits_account))
            elif self._can_resume(services[name]):
                companions.append(Companion(name, ("its last update is paused", changes.PROXY_RESTARTS)))
        for name, service in services.items():
            if name not in self._wanted and service.labels.get(ROLE_LABEL) not in (None, BROKER_ROLE):
                effects = (changes.PROXY_REMOVED,) if service.is_proxy else ()
                companions.append(Companion(name, ("no longer wanted", *effects), wanted=False))
        return tuple(sorted(companions, key=lambda companion: companion.name))


def replaced(engine: Engine, stack: str, names: Collection[str], act: Callable[[], None]) -> dict[str, str]:
    """Call `act` to change these services, and return the id of the task that Swarm will replace, by service.

    Swarm replaces a task only if its template changes, or if its host no longer fulfils the placement. New labels or
    update rules need no new task.
    """
    before = {name: service for name, service in engine.services(stack).items() if name in names}
    tasks = {name: ordered[0] for name, service in before.items() if (ordered := _serving_first(engine, service))}
    act()
    after = engine.services(stack)
    hosts = {node.id: node for node in engine.nodes()}
    replaced_tasks = {}
    for name, task in tasks.items():
        if name not in after:
            continue
        host = hosts.get(task.node_id)
        may_stay = host is not None and fulfils(host, after[name].constraints)
        if after[name].template != before[name].template or not may_stay:
            replaced_tasks[name] = task.id
    return replaced_tasks


def _serving_first(engine: Engine, service: Service) -> Sequence[SwarmTask]:
    """Return the service's tasks, with the one that represents it first. That is normally the newest.

    If a server was scaled up by hand, its newest task is only waiting for the port or the volume, so a running task
    comes first.
    """
    tasks = engine.tasks(service.id)
    is_doubled = service.replicas > 1 and service.name in (*MEMBERS, *EARLY)
    return sorted(tasks, key=lambda task: not task.runs) if is_doubled else tasks


def _progress(tasks: Sequence[SwarmTask], hosts: Mapping[str, str]) -> str:
    """Describe the state of a member's tasks for the operator.

    Until the old task has released its port, Swarm claims that no host is suitable for the new one. That is reported as
    the old one stopping.
    """
    old_task = next((task for task in tasks[1:] if task.state == "running"), None)
    if old_task and tasks[0].state == "pending":
        return f"stopping on {hosts.get(old_task.node_id, old_task.node_id)}"
    return in_words(tasks[0] if tasks else None, hosts)


def _addresses(service: str) -> dict[str, str]:
    """Return the service's AMQP and AMQPS addresses on the stack's network."""
    return {AMQP: f"{service}:{AMQP_PORTS.plain}", AMQPS: f"{service}:{AMQP_PORTS.tls}"}


def _node_name(name: str) -> str:
    """Return the name of a member's RabbitMQ node."""
    return f"rabbit@{name}"


def _container(service: Service) -> Mapping[str, Any]:
    """Return the service's container specification, as Docker's API has it."""
    container: Mapping[str, Any] = parse_json(service.template)[0]["ContainerSpec"]
    return container


class Probe(ExitStack):
    """A temporary container in which a rollout runs its commands. It has the wanted `image`, or else a member's.

    The members' own containers will not do: they are being restarted, and may run an older rmqcluster. The probe copies
    the settings and secrets of one member. It is started on first use, and again if it has ended or if those secrets
    have changed.
    """

    def __init__(self, engine: Engine, stack: str, image: str, environment: Mapping[str, str]) -> None:
        super().__init__()
        self._engine = engine
        self._stack = stack
        self._image = image
        self._environment = environment
        self._container = ""
        self._source = ("", "")
        self._label = ""
        self._lock = threading.Lock()

    def take_over(self) -> None:
        """Remove the probe of a rollout that was killed, with any command that still runs in it, and its copying jobs.

        Call this only while holding the stack's lock. From now on, this probe is labelled as a rollout's too.
        """
        self._label = OF_ROLLOUT
        for service_id, stands_for in containers.one_shots(self._engine, self._stack).items():
            if stands_for in (OF_ROLLOUT, containers.OF_MOVE):
                with suppress(Missing):
                    self._engine.remove_service(service_id)

    def invoke(self, source: tuple[str, str], arguments: Sequence[str], seconds: float) -> Completed:
        """Run a command of rmqcluster in the probe.

        `source` has the member to copy, and a text that identifies its secrets. If it changes, the container is
        replaced.
        """
        return containers.run(self._engine, self._running_container(source), ["rmqcluster", *arguments], seconds)

    def follow(self, source: tuple[str, str], arguments: Sequence[str], content: bytes, say: Say) -> Completed:
        """Run a command of rmqcluster with `content` as its input, and pass its progress to `say` as it comes."""
        argv = [self._engine.program(), "exec", "-i", self._running_container(source), "rmqcluster", *arguments]
        return programs.follow(argv, SILENCE_SECONDS, say, env=self._engine.program_environment(), content=content)

    def renew(self) -> None:
        """Make the next command run in a new container."""
        self._source = ("", "")

    def _running_container(self, source: tuple[str, str]) -> str:
        """Return the id of the probe's container, starting a new one if necessary."""
        with self._lock:
            if source != self._source or not containers.is_running(self._engine, self._container):
                self.close()
                argv = ("sleep", str(LIFE_SECONDS)) if self._label else ()
                overrides = containers.Overrides(self._image, self._environment, self._label)
                one_shot = containers.one_shot(self._engine, self._stack, source[0], argv, overrides=overrides)
                self._container = self.enter_context(one_shot)
                self._source = source
            return self._container
