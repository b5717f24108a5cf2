"""Docker's API: nodes, services and tasks as a manager of the Swarm sees them, as our own records.

Only `docker stack deploy` is missing in the API: it is run as a program, and its output is shown
if it fails, never parsed.
"""

import errno
import json
import shutil
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import Any

import docker
from docker.errors import APIError, DockerException, NotFound
from requests.exceptions import ReadTimeout
from urllib3.exceptions import HTTPError

from rmqcluster.base.config.table import WORKER_DRAIN
from rmqcluster.base.process import programs
from rmqcluster.deploy.swarm import facts
from rmqcluster.deploy.swarm.engine import endpoint
from rmqcluster.deploy.swarm.engine.endpoint import USUAL_HOST
from rmqcluster.deploy.swarm.facts import (
    STACK_LABEL,
    EngineUnavailable,
    Image,
    InUse,
    Missing,
    Node,
    Service,
    SwarmTask,
)
from rmqcluster.errors import CommandFailed, ConfigurationError

ANSWER_SECONDS = 30
LOG_SECONDS = 10.0
LOST_LOG = b"Error grabbing logs: "  # what an engine writes into the log for each host that does not deliver its part
_LAST = b"~"  # sorts after every time
UNFINISHED_LOG = "incomplete log: not every host delivered its part in time. Is one down? (docker node ls)"
FOLLOW_LINES = 1000  # that a task may write between the reading of its log and the following
DEPLOY_SECONDS = 120.0
PROGRAM = "docker"
CONTAINERD_STORE = ["driver-type", "io.containerd.snapshotter.v1"]  # in the engine's DriverStatus
OWN_LABELS = "rmqcluster."  # of images that `make build` built, and of those built on them


class Engine:
    """The engine that `docker` uses here. Every method raises EngineUnavailable; those on the Swarm need a manager."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        """Raises ConfigurationError for an engine that cannot be used."""
        self._endpoint = endpoint.find(environment)
        self.environment = self._endpoint.environment
        with docker_errors(f"{self._endpoint}: "):
            self.client = docker.DockerClient.from_env(timeout=ANSWER_SECONDS, environment=dict(self.environment))
        self.api = self.client.api

    @property
    def name(self) -> str:
        """Its host, and how it is reached."""
        with docker_errors():
            host = self.client.info().get("Name")
        return f"{host} ({self._endpoint})" if host else str(self._endpoint)

    def close(self) -> None:
        self.client.close()

    def program(self) -> str:
        """The command-line client. Raises ConfigurationError."""
        found = shutil.which(PROGRAM, path=self.environment.get("PATH"))
        if found is None:
            raise ConfigurationError("the program `docker` is not on PATH. Install it (Debian: docker.io)")
        return found

    def program_environment(self) -> dict[str, str]:
        """For the program, whose current context might lead to another engine."""
        return {**self.environment, "DOCKER_HOST": self.environment.get("DOCKER_HOST") or USUAL_HOST}

    # The Swarm

    def swarm_trouble(self) -> str:
        """Why no stack can be deployed from here, with the fix; "" if one can."""
        role = self._swarm_role()
        if role is None:
            return "this engine is in no Swarm. Type:  docker swarm init"
        if role == "worker":
            return "this host is a worker of its Swarm. Run this on a manager, or type there: docker node promote"
        return ""

    def is_on_worker_node(self) -> bool:
        return self._swarm_role() == "worker"

    def _swarm_role(self) -> str | None:
        with docker_errors():
            swarm = self.client.info().get("Swarm", {})
        if swarm.get("LocalNodeState") != "active":
            return None
        return "manager" if swarm.get("ControlAvailable") else "worker"

    def age_seconds(self, task: SwarmTask) -> float | None:
        """How long ago Swarm last changed the task, or None. The engine's clock counts, as this host's may differ."""
        with docker_errors():
            now = str(self.client.info().get("SystemTime"))
        try:
            return (datetime.fromisoformat(now) - datetime.fromisoformat(task.changed)).total_seconds()
        except (TypeError, ValueError):
            return None

    def my_node(self) -> str:
        with docker_errors():
            return str(self.client.info()["Swarm"]["NodeID"])

    def nodes(self) -> tuple[Node, ...]:
        with docker_errors():
            return tuple(sorted((_node(one) for one in self.api.nodes()), key=lambda node: node.name))

    def services(self, stack: str) -> dict[str, Service]:
        """By their name without the stack's, except one-shot services."""
        with docker_errors():
            found = self.api.services(filters={"label": f"{STACK_LABEL}={stack}"})
        services = (_service(one, stack) for one in found)
        return {one.name: one for one in services if facts.ONE_SHOT_LABEL not in one.labels}

    def tasks(self, service_id: str) -> tuple[SwarmTask, ...]:
        """Newest first, but those of a replica that was scaled away come last: they say nothing of the service."""
        with docker_errors():
            found = self.api.tasks(filters={"service": service_id})
        slots = {task.get("Slot") for task in found if not _task(task).is_unwanted}
        ordered = sorted(found, key=lambda task: (task.get("Slot") in slots, str(task.get("CreatedAt"))), reverse=True)
        return tuple(map(_task, ordered))

    def tasks_left(self, stack: str) -> tuple[SwarmTask, ...]:
        """Tasks whose containers still run as far as Swarm knows, also of removed services."""
        with docker_errors():
            found = self.api.tasks(filters={"label": f"{STACK_LABEL}={stack}"})
        return tuple(task for task in map(_task, found) if task.container and not task.is_over)

    def logs(self, service_id: str, lines: int) -> list[str]:
        """The last lines of all its tasks, in order of time."""
        return [line for _, line in self.timed_logs(service_id, lines) if line != UNFINISHED_LOG]

    def timed_logs(self, service_id: str, lines: int | None, since: int = 0) -> list[tuple[bytes, str]]:
        """The same, each with its time in a sortable form. A long line arrives in parts.

        `lines` is None for all of them, and `since` is in Unix seconds. `UNFINISHED_LOG` may come last.
        """
        whole: list[tuple[bytes, bytes]] = []
        chunks, has_ended = self._said(service_id, lines, since)
        for at, text in chunks:
            if whole and not whole[-1][1].endswith(b"\n"):
                at, text = whole[-1][0], whole.pop()[1] + text
            whole.append((at, text))
        log = [(at, line) for at, text in whole for line in text.decode("utf-8", "replace").splitlines()]
        return log if has_ended else [*log, (_LAST, UNFINISHED_LOG)]

    def _said(self, service_id: str, lines: int | None, since: int) -> tuple[list[tuple[bytes, bytes]], bool]:
        """The part that arrives in time, and whether that is all.

        While a task waits for a lost host, the engine never ends its answer.
        """
        chunks: list[bytes] = []
        trouble: list[EngineUnavailable] = []
        with docker_errors():
            found = self.api.service_logs(
                service_id, stdout=True, stderr=True, tail=lines or "all", since=since, timestamps=True
            )

        def read() -> None:
            try:
                with docker_errors():
                    for chunk in found:
                        chunks.append(chunk)
            except EngineUnavailable as error:
                trouble.append(error)

        reader = threading.Thread(target=read, name="logs", daemon=True)
        reader.start()
        reader.join(LOG_SECONDS)
        has_ended = not reader.is_alive()
        if trouble:
            raise trouble[0]
        lost = [chunk for chunk in chunks if chunk.startswith(LOST_LOG)]
        if lost and len(lost) == len(chunks):
            raise EngineUnavailable(lost[0].rpartition(b"reasons: ")[2].decode("utf-8", "replace").strip())
        if not has_ended and not chunks:
            raise EngineUnavailable(f"no host delivered it within {LOG_SECONDS:g} s. Is one down? (docker node ls)")
        # The last lines come task by task.
        return sorted(map(_timed, chunks), key=lambda said: said[0])[-(lines or len(chunks)) :], has_ended

    def follow(self, service_id: str, after: bytes, since: int = 0) -> Iterator[tuple[bytes, str]]:
        """The lines later than `after`, a time of `timed_logs`, as they arrive, until the engine goes away."""
        with docker_errors():
            chunks = self.api.service_logs(
                service_id, stdout=True, stderr=True, tail=FOLLOW_LINES, since=since, follow=True, timestamps=True
            )
            for at, text in map(_timed, chunks):
                if at > after:
                    yield from ((at, line) for line in text.decode("utf-8", "replace").splitlines())

    # Secrets, configs, images

    def secrets(self, stack: str) -> dict[str, str]:
        """Name -> id of those created for this stack."""
        with docker_errors():
            found = self.api.secrets(filters={"label": f"{STACK_LABEL}={stack}"})
        return {str(one["Spec"]["Name"]): str(one["ID"]) for one in found}

    def make_secret(self, stack: str, name: str, value: str) -> None:
        with docker_errors():
            self.api.create_secret(name, value.encode(), labels={STACK_LABEL: stack})

    def configs(self, stack: str) -> dict[str, str]:
        with docker_errors():
            found = self.api.configs(filters={"label": f"{STACK_LABEL}={stack}"})
        return {str(one["Spec"]["Name"]): str(one["ID"]) for one in found}

    def remove_secrets(self, ids: Sequence[str]) -> None:
        """Remove them, except those that a service still uses."""
        _remove_unused(self.api.remove_secret, ids)

    def remove_configs(self, ids: Sequence[str]) -> None:
        """Remove them, except those that a service still uses."""
        _remove_unused(self.api.remove_config, ids)

    def networks(self, stack: str) -> list[str]:
        with docker_errors():
            return [str(one["Id"]) for one in self.api.networks(filters={"label": f"{STACK_LABEL}={stack}"})]

    def network_owners(self, name: str) -> list[str]:
        """The stack of each network with this name; "" for one outside any stack."""
        with docker_errors():
            found = self.api.networks(names=[name])
        return [str((one.get("Labels") or {}).get(STACK_LABEL, "")) for one in found if one["Name"] == name]

    def guests(self, network: str, stack: str) -> list[str]:
        """Services and containers on it that do not belong to the stack, as far as this host knows."""
        with docker_errors():
            found = self.api.inspect_network(network, verbose=True).get("Services") or {}
        names = {service or task["Name"] for service, one in found.items() for task in one["Tasks"]}
        return [name for name in names if not name.startswith(f"{stack}_")]

    def remove_network(self, network: str) -> None:
        with docker_errors():
            self.api.remove_network(network)

    def image(self, name: str) -> Image | None:
        """None if this host does not have it."""
        try:
            with docker_errors():
                found = self.api.inspect_image(name)
        except Missing:
            return None
        digests = tuple(found.get("RepoDigests") or ())
        if digests and "@" not in name and self._invents_digests(found):
            digests = tuple(filter(self._is_in_registry, digests))
        return Image(str(found["Id"]), digests)

    def _invents_digests(self, image: Mapping[str, Any]) -> bool:
        """The containerd store gives every tag a digest, pushed or not. Images that are not ours count as pulled."""
        if not any(label.startswith(OWN_LABELS) for label in (image.get("Config") or {}).get("Labels") or ()):
            return False
        with docker_errors():
            return CONTAINERD_STORE in (self.client.info().get("DriverStatus") or ())

    def _is_in_registry(self, digest: str) -> bool:
        """What a service runs already is not asked for: an outage of the registry must not restart the members."""
        if "/" not in digest or digest.startswith("rmqcluster/standin-"):  # names that nobody pushes to
            return False
        with docker_errors():
            if any(
                one["Spec"]["TaskTemplate"].get("ContainerSpec", {}).get("Image") == digest
                for one in self.api.services()
            ):
                return True
        try:
            with docker_errors():
                self.api.inspect_distribution(digest)
        except EngineUnavailable:
            return False
        return True

    # Acts

    def deploy(self, stack: str, text: str, directory: str) -> None:
        """Run `docker stack deploy` with this file; files that it names are in `directory`.

        The other hosts pull with the login that this one has at the registry, if it has any.
        """
        argv = [self.program(), "stack", "deploy", "--resolve-image", "never", "--with-registry-auth", "-c", "-", stack]
        done = programs.run(argv, DEPLOY_SECONDS, env=self.program_environment(), cwd=directory, text=text)
        if done.timed_out:
            words = f"docker stack deploy did not finish within {DEPLOY_SECONDS:g} s; its outcome is unknown. Try again"
            raise CommandFailed(words, timed_out=True)
        if done.code:
            raise CommandFailed(f"docker stack deploy failed: {(done.err or done.out).strip()}")

    def force(self, service: Service) -> None:
        """Restart the service's task, by its own update rules."""
        with docker_errors():
            spec = self.api.inspect_service(service.id)["Spec"]
            template = {**spec["TaskTemplate"], "ForceUpdate": int(spec["TaskTemplate"].get("ForceUpdate", 0)) + 1}
            self.api.update_service(service.id, service.version, template, fetch_current_spec=True)

    def remove_service(self, service_id: str) -> None:
        with docker_errors():
            self.api.remove_service(service_id)


@contextmanager
def docker_errors(place: str = "") -> Iterator[None]:
    """Translate errors of the SDK, and of the libraries whose errors it passes on."""
    try:
        yield
    except NotFound as error:
        raise Missing(f"Docker does not know it: {error.explanation}") from error
    except APIError as error:
        words = str(error.explanation or error)
        used = "in use" in words or "active endpoints" in words
        if "DeadlineExceeded" in words:
            words += ". Swarm's managers may be electing a leader: try again when `docker node ls` shows one"
        raise (InUse if used else EngineUnavailable)(f"Docker refused: {words}") from error
    except ReadTimeout as error:
        words = f"Docker did not answer within {ANSWER_SECONDS} s: it is busy, or something that it depends on hangs"
        raise EngineUnavailable(f"{words}. See: docker ps; journalctl -u docker") from error
    except (DockerException, OSError, HTTPError) as error:
        if _is_socket_denied(error):
            raise EngineUnavailable(
                f"this user may not use Docker's socket: {place}permission denied. "
                'Join the group docker, then log in again:  sudo usermod -aG docker "$USER"'
            ) from error
        raise EngineUnavailable(f"no Docker engine answers: {place}{error}. Start it, or set DOCKER_HOST") from error


def _is_socket_denied(error: BaseException | None) -> bool:
    """The SDK wraps the system's error several times. One for a file has its name, and a firewall's is EPERM."""
    while error is not None:
        if isinstance(error, PermissionError):
            return error.errno == errno.EACCES and error.filename is None
        error = error.__cause__ or error.__context__
    return False


def _timed(chunk: bytes) -> tuple[bytes, bytes]:
    """A line's time, in a sortable form, and its text. The engine's own messages have no time, and come last."""
    if chunk.startswith(LOST_LOG):
        return _LAST, chunk
    at, _, text = chunk.partition(b" ")
    return at, text


def _remove_unused(remove: Any, ids: Sequence[str]) -> None:
    for one in ids:
        try:
            with docker_errors():
                remove(one)
        except (InUse, Missing):
            continue


def _node(found: Mapping[str, Any]) -> Node:
    spec, about = found["Spec"], found.get("Description", {})
    return Node(
        id=str(found["ID"]),
        name=str(about.get("Hostname", found["ID"])),
        is_manager=spec.get("Role") == "manager",
        state=str(found.get("Status", {}).get("State", "unknown")),
        takes_tasks=spec.get("Availability") == "active",
        address=str(found.get("Status", {}).get("Addr", "")),
        labels=dict(spec.get("Labels") or {}),
    )


def _service(found: Mapping[str, Any], stack: str) -> Service:
    spec, update = found["Spec"], found.get("UpdateStatus") or {}
    template = dict(spec["TaskTemplate"])
    placement = template.pop("Placement", None) or {}
    ports = spec.get("EndpointSpec", {}).get("Ports") or []
    return Service(
        id=str(found["ID"]),
        name=str(spec["Name"]).removeprefix(f"{stack}_"),
        image=str(template["ContainerSpec"]["Image"]),
        version=int(found["Version"]["Index"]),
        labels=dict(spec.get("Labels") or {}),
        update=str(update.get("State", "")),
        update_words=str(update.get("Message", "")),
        template=json.dumps([template, ports], sort_keys=True),
        constraints=tuple(placement.get("Constraints") or ()),
        ports={int(one["TargetPort"]): int(one["PublishedPort"]) for one in ports if one.get("PublishedPort")},
        replicas=int(spec.get("Mode", {}).get("Replicated", {}).get("Replicas", 1)),
        previous_labels=dict((found.get("PreviousSpec") or {}).get("Labels") or {}),
        spec=spec,
    )


def _task(found: Mapping[str, Any]) -> SwarmTask:
    status, container = found.get("Status", {}), found.get("Spec", {}).get("ContainerSpec", {})
    drain = dict(line.partition("=")[::2] for line in container.get("Env") or ()).get(WORKER_DRAIN.name, "")
    return SwarmTask(
        id=str(found["ID"]),
        node_id=str(found.get("NodeID", "")),
        wanted=str(found.get("DesiredState", "")),
        state=str(status.get("State", "")),
        words=str(status.get("Err") or status.get("Message") or ""),
        container=str((status.get("ContainerStatus") or {}).get("ContainerID", "")),
        exit_code=(status.get("ContainerStatus") or {}).get("ExitCode"),
        since=str(status.get("Timestamp", "")),
        changed=str(found.get("UpdatedAt", "")),
        image=str(container.get("Image", "")),
        drain_seconds=float(drain) if drain.isdecimal() else None,
        secrets=tuple(
            (mount.get("File", {}).get("Name", ""), mount["SecretName"]) for mount in container.get("Secrets") or ()
        ),
    )
