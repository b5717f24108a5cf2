"""Swarm as the platform of a rollout: members are services, and the intent is a label."""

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
from rmqcluster.deploy.swarm.deploy import changes, credentials, refusals, rotation
from rmqcluster.deploy.swarm.deploy.inside import POSTGRES, REDIS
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
    MEMBERS,
    PROXY,
    PROXY_ROLE,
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
EARLY = (REDIS, POSTGRES)
RUN_SECONDS = 300.0
OF_ROLLOUT = "rollout"  # what the probe of a command that holds the lock stands for
LIFE_SECONDS = 86400


class SwarmPlatform:
    """Without `prepared`, everything is wanted as it is deployed. `guard` is called before each change."""

    def __init__(self, engine: Engine, stack: str, prepared: Prepared | None, say: Say) -> None:
        self._engine, self._stack, self._prepared, self._say = engine, stack, prepared, say
        self._wanted: Mapping[str, Any] = prepared.stack["services"] if prepared else {}
        self._fingerprints = rotation.fingerprints(prepared.project) if prepared else {}
        self._ignored: dict[str, set[str]] = {}  # tasks, by service
        self._versions: dict[str, str | None] = {}  # by image
        self._old_tasks: dict[str, str] = {}
        self._had_members = self._is_probe_outdated = False
        self._installed: dict[str, str] = {}  # credential -> the task of its server, where a restart loses it
        self._content = cache(partial(specs.config_content, engine))
        self._last_version = cache(partial(image_facts.last_version, engine, stack, prepared.stack if prepared else {}))
        self.deployed: set[str] = set()  # by this command
        self.guard: Callable[[], None] = lambda: None
        services = engine.services(stack)
        known = [name for name in MEMBERS if name in self._wanted or name in services]
        environment = {MEMBERS_VARIABLE: ",".join(map(_node, known))}
        if prepared:
            environment["RMQCLUSTER_SIZE"] = str(prepared.project.size)
        self.probe = Probe(engine, stack, self._wanted[MEMBERS[0]]["image"] if prepared else "", environment)

    def observe(self) -> Deployment:
        services, prepared = self._engine.services(self._stack), self._prepared
        has_members = not services.keys().isdisjoint(MEMBERS)
        if self._had_members and not has_members:
            raise OperationRefused(f"stack {self._stack} was removed in the meantime. Type:  {UP}")
        self._had_members = has_members
        hosts = {node.id: node.name for node in self._engine.nodes()}
        record = specs.find_config(self._engine, f"{self._stack}_change")
        seats = tuple(self._seat(name, services.get(name), hosts) for name in MEMBERS)
        intent = Intent.from_text(specs.labels_of(record).get(INTENT_LABEL, "")) if record else Intent()
        due = self._due(services, seats, intent)
        companions = self._companions(services, due) if prepared else ()
        has_proxy = PROXY in services and services[PROXY].is_proxy
        keeps_proxy = has_proxy and all(companion.name != PROXY for companion in companions)
        return Deployment(
            seats=seats,
            credentials=self._credentials(due),
            size=prepared.project.size if prepared else None,
            version=prepared.version if prepared else None,
            companions=companions,
            permitted=prepared.permitted if prepared else frozenset(),
            intent=intent,
            fingerprints=self._fingerprints,
            can_define=prepared is not None and prepared.definitions is not None,
            proxy=_addresses(PROXY) if keeps_proxy else {},
        )

    def invoke(self, arguments: Sequence[str], seconds: float) -> Completed:
        return self.probe.invoke(self._source(arguments), arguments, seconds)

    def note_schedulers(self) -> None:
        """Through Redis, since a setting would restart the brokers whenever TASKS is switched."""
        service = self._wanted.get(SCHEDULER_ROLE)
        count = stack_file.expected_tasks(service) if service else 0
        count = 1 if count is None else count  # as of a global service
        answer = self.invoke(("survey", f"--schedulers={count}"), RUN_SECONDS)
        if answer.code not in (ExitCode.OK, ExitCode.USAGE):  # an earlier release has no use for it
            self._say(f"the members could not be told whether to expect schedulers. Once Redis answers, type:  {UP}")

    def define(self, arguments: Sequence[str], say: Say) -> Completed:
        handed = self._prepared.definitions if self._prepared else None
        assert handed is not None
        if self._is_probe_outdated:  # the definitions depend on the members' settings
            self._is_probe_outdated = False
            self.probe.renew()
        words = ("provision", "--file=-", f"--quorum-vhosts={handed.quorum_vhosts}", *arguments)
        return self.probe.follow(self._source(arguments), words, handed.content, say)

    def remember(self, intent: Intent) -> None:
        self.guard()
        name, text = f"{self._stack}_change", intent.as_text()
        record, labels = specs.find_config(self._engine, name), {STACK_LABEL: self._stack, INTENT_LABEL: text}
        if record is not None and text:
            specs.relabel_config(self._engine, record, labels)
        elif record is not None:
            self._engine.remove_configs([str(record["ID"])])
        elif text:
            with docker_errors():
                self._engine.api.create_config(name, b"an unfinished change: see the labels\n", labels=labels)

    def deploy(self, names: Sequence[str]) -> None:
        self.guard()
        engine, before = self._engine, self._engine.services(self._stack)
        for name in names:
            self._ignore_tasks(name, before.get(name))
        gone: dict[str, str] = {}
        if self._prepared:
            gone = replaced(engine, self._stack, names, partial(self._deploy, self._prepared, names))
            self._old_tasks |= gone
        # Only if Swarm replaces no task by itself: it rolls back one update, and would not undo the first of two.
        for name, now in engine.services(self._stack).items():
            old = before.get(name) if name in names and name in MEMBERS else None
            if old and now.template == old.template and not (name in gone and now.constraints != old.constraints):
                engine.force(now)
        self.deployed.update(names)
        self._is_probe_outdated |= MEMBERS[0] in names and MEMBERS[0] in before
        self.await_companions([name for name in names if name in EARLY])

    def install(self, credential: str) -> None:
        assert self._prepared is not None
        self.guard()
        self._make_secrets(self._prepared)
        secret = self._fingerprints[credential]
        server = self._redis_task(self._engine.services(self._stack)) if credential == REDIS_PASS else ""
        if credential == COOKIE:
            check_switched(self.invoke(("switch-cookie", containers.mounted(secret), "--yes", "--json"), RUN_SECONDS))
        elif credential == REDIS_PASS:
            credentials.add_to_redis(self._engine, self._stack, secret, self._wanted[MEMBERS[0]]["environment"])
        else:
            credentials.set_in_postgres(self._engine, self._stack, secret)
        self._installed[credential] = server

    def roll_back(self, name: str) -> None:
        self.guard()
        if service := self._engine.services(self._stack).get(name):
            self._ignore_tasks(name, service)
            specs.roll_back(self._engine, service.id)

    def remove(self, names: Sequence[str]) -> None:
        self.guard()
        for name, service in self._engine.services(self._stack).items():
            if name in names:
                with suppress(Missing):
                    self._engine.remove_service(service.id)

    def await_companions(self, names: Sequence[str]) -> None:
        """Until they run, as far as they are meant to keep running. Raises NotRunning."""
        lasting = [name for name in names if name not in MEMBERS and stack_file.expected_tasks(self._wanted[name])]
        lasting += [name for name in names if stack_file.role(self._wanted[name]) == PROXY_ROLE]
        await_running(self._engine, self._stack, lasting, RUN_SECONDS, self._say, self._old_tasks)

    def _source(self, arguments: Sequence[str]) -> tuple[str, str]:
        """For the probe that is to run a command."""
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
        """These alone: a broker that was changed by hand would otherwise be restarted out of turn."""
        self._make_secrets(prepared)
        for name, service in self._engine.services(self._stack).items():
            if name in names and by_hand.IMAGE in (by_hand.changes(service) or ()):
                specs.forget_deployed_image(self._engine, service.id)
        text = stack_file.text(stack_file.part(prepared.deployable(prepared.largest), names))
        self._engine.deploy(self._stack, text, str(prepared.project.directory))

    def _make_secrets(self, prepared: Prepared) -> None:
        there = self._engine.secrets(self._stack)
        for name, value in prepared.project.secrets().items():
            if name not in there:
                self._engine.make_secret(self._stack, name, value)

    def _due(self, services: Mapping[str, Service], seats: Sequence[Seat], intent: Intent) -> dict[str, str]:
        """New secrets whose server runs with the old one, and the task that would lose them by restarting."""
        # A server may have taken the value of a rotation that the operator has turned away from.
        abandoned = {name for name, begun in intent.rotating.items() if self._fingerprints.get(name, begun) != begun}
        due = {COOKIE: ""} if COOKIE in abandoned or any(COOKIE in one.secrets for one in seats) else {}
        if REDIS_PASS in self._secrets(services.get(REDIS)) and any(one.deployed for one in seats):
            due[REDIS_PASS] = self._redis_task(services)
        login = refusals.login_changes(self._prepared.stack, services) if self._prepared else []
        if login == [POSTGRES_PASS] or (POSTGRES_PASS in abandoned and POSTGRES in services and not login):
            due[POSTGRES_PASS] = ""
        return {name: task for name, task in due.items() if name in self._fingerprints}

    def _credentials(self, due: Mapping[str, str]) -> tuple[Credential, ...]:
        return tuple(one for name, one in CREDENTIALS.items() if name in due and self._installed.get(name) != due[name])

    def _redis_task(self, services: Mapping[str, Service]) -> str:
        return next((task.id for task in self._engine.tasks(services[REDIS].id) if task.runs), "")

    def _secrets(self, service: Service | None) -> tuple[str, ...]:
        return changes.changed_secrets(self._prepared, service) if self._prepared and service else ()

    def _seat(self, name: str, service: Service | None, hosts: Mapping[str, str]) -> Seat:
        wanted = name in self._wanted if self._prepared else service is not None
        if service is None:
            return Seat(name, _node(name), wanted, version=self._last_version(name) if wanted else None)
        tasks = _serving_first(self._engine, service)
        newest = tasks[0] if tasks else None
        environment = dict(line.partition("=")[::2] for line in _container(service).get("Env") or ())
        size = environment.get("RMQCLUSTER_SIZE", "")
        return Seat(
            name,
            _node(name),
            wanted,
            deployed=True,
            runs=newest is not None and newest.runs,
            revision=hashlib.sha256(repr((service.template, service.constraints)).encode()).hexdigest()[:12],
            instance=newest.id if newest else "",
            version=self._version(service),
            size=int(size) if size.isdecimal() else DEFAULT_SIZE,
            differences=self._differences(service),
            definitions=self._differences(service, of_definitions=True),
            secrets=self._secrets(service),
            progress=_progress(tasks, hosts),
            failure=self._failure(service, tasks, hosts),
            together=self._together(service),
            addresses=_addresses(name),
            plugins=changes.changed_plugins(self._prepared, service, self._content)
            if self._prepared
            else PluginChange(),
        )

    def _together(self, service: Service) -> str:
        return tls_stages.together(service, self._prepared.project.tls, datetime.now(UTC)) if self._prepared else ""

    def _version(self, service: Service) -> str | None:
        if service.image not in self._versions:
            facts = image_facts.deployed(self._engine, self._stack, service)
            self._versions[service.image] = facts.rabbitmq_version if facts else None
        return self._versions[service.image]

    def _differences(self, service: Service, *, of_definitions: bool = False) -> tuple[str, ...]:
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
        """Before it gets another description, of which the present tasks say nothing."""
        self._ignored[name] = {task.id for task in self._engine.tasks(service.id)} if service else set()

    def _failure(self, service: Service, tasks: Sequence[SwarmTask], hosts: Mapping[str, str]) -> str:
        """Of tasks that failed while this command was watching."""
        before = self._ignored.setdefault(service.name, {task.id for task in tasks if task.has_failed})
        failed = [task for task in tasks if task.has_failed and task.id not in before]
        if len(failed) >= FAILURES_MAX or (failed and service.update == "paused" and not tasks[0].runs):
            return explain(self._engine, self._stack, service, failed[0], hosts)
        return ""

    def _can_resume(self, service: Service) -> bool:
        """Is this the proxy, updated on only some hosts? While one fails, going on would stop the next one too."""
        if not service.is_proxy or service.update != "paused" or service.name in self.deployed:
            return False
        return all(task.runs for task in on_ready_hosts(self._engine.tasks(service.id), self._engine.nodes()))

    def _companions(self, services: Mapping[str, Service], due: Mapping[str, str]) -> tuple[Companion, ...]:
        assert self._prepared is not None
        # A restart with the new password would lock out the clients that still have the old one.
        early = [name for name, secret in ((REDIS, REDIS_PASS), (POSTGRES, POSTGRES_PASS)) if secret not in due]
        if PROXY in services and services[PROXY].is_proxy and set(brokers(self._prepared.stack)) - services.keys():
            early.append(PROXY)  # it has to know the new members before the old ones restart
        found = []
        for name in self._wanted.keys() - brokers(self._prepared.stack):
            if lines := self._differences(services[name]) if name in services else ("new",):
                logs_in = stack_file.role(self._wanted[name]) in (SCHEDULER_ROLE, WORKER_ROLE)
                awaits_account = logs_in and name not in services
                found.append(Companion(name, lines, early=name in early, awaits_account=awaits_account))
            elif self._can_resume(services[name]):
                found.append(Companion(name, ("its last update is paused", changes.PROXY_RESTARTS)))
        for name, service in services.items():
            if name not in self._wanted and service.labels.get(ROLE_LABEL) not in (None, BROKER_ROLE):
                effects = (changes.PROXY_REMOVED,) if service.is_proxy else ()
                found.append(Companion(name, ("no longer wanted", *effects), wanted=False))
        return tuple(sorted(found, key=lambda one: one.name))


def replaced(engine: Engine, stack: str, names: Collection[str], act: Callable[[], None]) -> dict[str, str]:
    """Apply the change; returns service -> replaced task. Swarm replaces one only if its description changes.

    Labels and update rules need no new task, and neither does a placement that the task's host still fulfils.
    """
    before = {name: one for name, one in engine.services(stack).items() if name in names}
    tasks = {name: found[0] for name, one in before.items() if (found := _serving_first(engine, one))}
    act()
    after = engine.services(stack)
    hosts = {node.id: node for node in engine.nodes()}
    gone = {}
    for name, task in tasks.items():
        if name not in after:
            continue
        host = hosts.get(task.node_id)
        stays = host is not None and fulfils(host, after[name].constraints)
        if after[name].template != before[name].template or not stays:
            gone[name] = task.id
    return gone


def _serving_first(engine: Engine, service: Service) -> Sequence[SwarmTask]:
    """Its tasks, newest first. Of a server that was scaled by hand, the newest only waits for its port or volume."""
    tasks = engine.tasks(service.id)
    is_doubled = service.replicas > 1 and service.name in (*MEMBERS, *EARLY)
    return sorted(tasks, key=lambda task: not task.runs) if is_doubled else tasks


def _progress(tasks: Sequence[SwarmTask], hosts: Mapping[str, str]) -> str:
    """Until the last task has released its port, Swarm says of the next that no host is suitable."""
    last = next((task for task in tasks[1:] if task.state == "running"), None)
    if last and tasks[0].state == "pending":
        return f"stopping on {hosts.get(last.node_id, last.node_id)}"
    return in_words(tasks[0] if tasks else None, hosts)


def _addresses(service: str) -> dict[str, str]:
    return {AMQP: f"{service}:{AMQP_PORTS.plain}", AMQPS: f"{service}:{AMQP_PORTS.tls}"}


def _node(name: str) -> str:
    return f"rabbit@{name}"


def _container(service: Service) -> Mapping[str, Any]:
    found: Mapping[str, Any] = parse_json(service.template)[0]["ContainerSpec"]
    return found


class Probe(ExitStack):
    """Runs a rollout's commands in the wanted image: members are restarted, and may run an older rmqcluster.

    Started on first use, and again when it has ended or the secrets that it borrowed have changed.
    """

    def __init__(self, engine: Engine, stack: str, image: str, environment: Mapping[str, str]) -> None:
        super().__init__()
        self._engine, self._stack, self._image, self._environment = engine, stack, image, environment
        self._container = ""
        self._source = ("", "")
        self._label = ""
        self._in_turn = threading.Lock()

    def take_over(self) -> None:
        """Remove the probe of a rollout that was killed, with the command that may still run in it."""
        self._label = OF_ROLLOUT
        for service_id, stands_for in containers.one_shots(self._engine, self._stack).items():
            if stands_for == OF_ROLLOUT:
                with suppress(Missing):
                    self._engine.remove_service(service_id)

    def invoke(self, source: tuple[str, str], arguments: Sequence[str], seconds: float) -> Completed:
        """`source`: the member whose settings it has, and the names of that member's secrets."""
        return containers.run(self._engine, self._running(source), ["rmqcluster", *arguments], seconds)

    def follow(self, source: tuple[str, str], arguments: Sequence[str], content: bytes, say: Say) -> Completed:
        """With `content` as its input, and its progress told as it comes."""
        argv = [self._engine.program(), "exec", "-i", self._running(source), "rmqcluster", *arguments]
        return programs.follow(argv, SILENCE_SECONDS, say, env=self._engine.program_environment(), content=content)

    def renew(self) -> None:
        """The next command gets a new container."""
        self._source = ("", "")

    def _running(self, source: tuple[str, str]) -> str:
        with self._in_turn:
            if source != self._source or not containers.is_running(self._engine, self._container):
                self.close()
                argv = ("sleep", str(LIFE_SECONDS)) if self._label else ()
                own = containers.Overrides(self._image, self._environment, self._label)
                visit = containers.one_shot(self._engine, self._stack, source[0], argv, overrides=own)
                self._container, self._source = self.enter_context(visit), source
            return self._container
