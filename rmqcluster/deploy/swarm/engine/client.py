"""Wraps Docker's API, and returns the Swarm's nodes, services and tasks as the records of `facts`.

Here, a *node* is a host of the Swarm, and a *task* is one container of a service. The API has no equivalent of `docker
stack deploy`, so that is run as a program. Its output is shown if it fails, but never parsed.
"""

import errno
import json
import shutil
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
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
    NetworkGuest,
    Node,
    Service,
    SwarmTask,
)
from rmqcluster.errors import CommandFailed, ConfigurationError

ANSWER_SECONDS = 30
LOG_SECONDS = 10.0
LOST_LOG = b"Error grabbing logs: "  # what an engine writes into the log for each host that does not deliver its part
_LAST = b"~"  # a stand-in for a timestamp, which sorts after every real one
UNFINISHED_LOG = "incomplete log: not every host delivered its part in time. Is one down? (docker node ls)"
FOLLOW_LINES = 1000  # how many lines a task may write between reading its log and starting to follow it
DEPLOY_SECONDS = 120.0
PROGRAM = "docker"
CONTAINERD_STORE = ["driver-type", "io.containerd.snapshotter.v1"]  # in the engine's DriverStatus
OWN_LABELS = "rmqcluster."  # prefix of the labels on images that `build` built, and on those built on them


class Engine:
    """A client for the Docker engine that the `docker` program would use on this host.

    Every method that contacts the engine may raise EngineUnavailable. Those about the Swarm work only on a manager.
    """

    def __init__(self, environment: Mapping[str, str]) -> None:
        """Connect to the engine that the environment selects. Raises ConfigurationError if that cannot be used."""
        self._endpoint = endpoint.find(environment)
        self.environment = self._endpoint.environment
        with docker_errors(f"{self._endpoint}: "):
            self.client = docker.DockerClient.from_env(timeout=ANSWER_SECONDS, environment=dict(self.environment))
        self.api = self.client.api

    @property
    def name(self) -> str:
        """The name of the engine's host, and the address at which it is reached."""
        with docker_errors():
            host = self.client.info().get("Name")
        return f"{host} ({self._endpoint})" if host else str(self._endpoint)

    def close(self) -> None:
        self.client.close()

    def program(self) -> str:
        """Return the path of the `docker` program. Raises ConfigurationError if it is not installed."""
        path = shutil.which(PROGRAM, path=self.environment.get("PATH"))
        if path is None:
            raise ConfigurationError("the program `docker` is not on PATH. Install it (Debian: docker.io)")
        return path

    def program_environment(self) -> dict[str, str]:
        """Return the environment in which to run the `docker` program.

        It sets DOCKER_HOST, because the program's current context might lead to another engine.
        """
        return {**self.environment, "DOCKER_HOST": self.environment.get("DOCKER_HOST") or USUAL_HOST}

    # The Swarm

    def swarm_trouble(self) -> str:
        """Return the reason why no stack can be deployed from this engine, with the fix, or "" if one can."""
        role = self._swarm_role()
        if role is None:
            return "this engine is in no Swarm. Type:  docker swarm init"
        if role == "worker":
            return "this host is a worker of its Swarm. Run this on a manager, or type there: docker node promote"
        return ""

    @contextmanager
    def answering_within(self, seconds: float) -> Iterator[None]:
        """Within the block, each request fails after this time."""
        self.api.timeout = seconds
        try:
            yield
        finally:
            self.api.timeout = ANSWER_SECONDS

    def is_swarm_silent(self) -> bool:
        """Tell whether a request to the Swarm's leader is neither answered nor refused in time."""
        try:
            self.nodes()
        except EngineUnavailable as error:
            return isinstance(error.__cause__, ReadTimeout)
        return False

    def is_on_worker_node(self) -> bool:
        """Tell whether this engine is in a Swarm, but not as a manager."""
        return self._swarm_role() == "worker"

    def _swarm_role(self) -> str | None:
        """Return "manager" or "worker", or None if this engine is not in a Swarm."""
        with docker_errors():
            swarm = self.client.info().get("Swarm", {})
        if swarm.get("LocalNodeState") != "active":
            return None
        return "manager" if swarm.get("ControlAvailable") else "worker"

    def age_seconds(self, task: SwarmTask) -> float | None:
        """Return how long ago Swarm last changed the task, or None if that is unknown.

        The age is measured by the engine's clock, because this host's clock may differ.
        """
        with docker_errors():
            now = str(self.client.info().get("SystemTime"))
        try:
            return (datetime.fromisoformat(now) - datetime.fromisoformat(task.changed)).total_seconds()
        except (TypeError, ValueError):
            return None

    def my_node(self) -> str:
        """Return the id of the Swarm node that this engine is."""
        with docker_errors():
            return str(self.client.info()["Swarm"]["NodeID"])

    def nodes(self) -> tuple[Node, ...]:
        with docker_errors():
            return tuple(sorted((_node(raw_node) for raw_node in self.api.nodes()), key=lambda node: node.name))

    def label_node(self, node_id: str, labels: Mapping[str, str | None]) -> None:
        """Add these labels to those that the node has. None removes one."""
        with docker_errors():
            node = self.api.inspect_node(node_id)
            merged = {**(node["Spec"].get("Labels") or {}), **labels}
            spec = {**node["Spec"], "Labels": {name: text for name, text in merged.items() if text is not None}}
            self.api.update_node(node_id, node["Version"]["Index"], spec)

    def has_volumes(self, stack: str) -> bool:
        """Tell whether this host has a volume with the stack's label or its prefix, such as a restored one."""
        with docker_errors():
            volumes = self.api.volumes().get("Volumes") or ()
        return any(
            volume["Name"].startswith(f"{stack}_") or (volume.get("Labels") or {}).get(STACK_LABEL) == stack
            for volume in volumes
        )

    def services(self, stack: str) -> dict[str, Service]:
        """Return the stack's services by their short names, leaving out the temporary one-shot services."""
        with docker_errors():
            raw_services = self.api.services(filters={"label": f"{STACK_LABEL}={stack}"})
        services = (_service(raw_service, stack) for raw_service in raw_services)
        return {service.name: service for service in services if facts.ONE_SHOT_LABEL not in service.labels}

    def tasks(self, service_id: str) -> tuple[SwarmTask, ...]:
        """Return the service's tasks, newest first.

        The tasks of a replica that was scaled away come last, because they say nothing about the service's state.
        """
        with docker_errors():
            raw_tasks = self.api.tasks(filters={"service": service_id})
        wanted_slots = {task.get("Slot") for task in raw_tasks if not _task(task).is_unwanted}
        ordered = sorted(
            raw_tasks, key=lambda task: (task.get("Slot") in wanted_slots, str(task.get("CreatedAt"))), reverse=True
        )
        return tuple(map(_task, ordered))

    def tasks_left(self, stack: str) -> tuple[SwarmTask, ...]:
        """Return the stack's tasks whose containers still run as far as Swarm knows, even of removed services."""
        with docker_errors():
            raw_tasks = self.api.tasks(filters={"label": f"{STACK_LABEL}={stack}"})
        return tuple(task for task in map(_task, raw_tasks) if task.container and not task.is_over)

    def logs(self, service_id: str, lines: int) -> list[str]:
        """Return the last lines of the log of all the service's tasks, in order of time.

        Unlike `timed_logs`, it does not tell if the log is incomplete.
        """
        return [line for _, line in self.timed_logs(service_id, lines) if line != UNFINISHED_LOG]

    def timed_logs(self, service_id: str, lines: int | None, since: int = 0) -> list[tuple[bytes, str]]:
        """Return the last lines of the service's log, each with a timestamp that can be sorted.

        `lines` is None for all of them, and `since` is in Unix seconds. If the log did not arrive completely in time,
        the last line is `UNFINISHED_LOG`.
        """
        joined: list[tuple[bytes, bytes]] = []
        chunks, has_ended = self._read_log(service_id, lines, since)
        for timestamp, text in chunks:  # a long line arrives in several chunks, which are joined here
            if joined and not joined[-1][1].endswith(b"\n"):
                timestamp = joined[-1][0]
                text = joined.pop()[1] + text
            joined.append((timestamp, text))
        log = [(timestamp, line) for timestamp, text in joined for line in text.decode("utf-8", "replace").splitlines()]
        return log if has_ended else [*log, (_LAST, UNFINISHED_LOG)]

    def _read_log(self, service_id: str, lines: int | None, since: int) -> tuple[list[tuple[bytes, bytes]], bool]:
        """Read the log for at most LOG_SECONDS. Return its chunks with their timestamps, and whether that was all.

        A thread does the reading, because the engine never ends its answer while a task waits for a lost host.
        """
        chunks: list[bytes] = []
        errors: list[EngineUnavailable] = []
        with docker_errors():
            stream = self.api.service_logs(
                service_id, stdout=True, stderr=True, tail=lines or "all", since=since, timestamps=True
            )

        def read() -> None:
            try:
                with docker_errors():
                    for chunk in stream:
                        chunks.append(chunk)
            except EngineUnavailable as error:
                errors.append(error)

        reader = threading.Thread(target=read, name="logs", daemon=True)
        reader.start()
        reader.join(LOG_SECONDS)
        has_ended = not reader.is_alive()
        if errors:
            raise errors[0]
        failure_notices = [chunk for chunk in chunks if chunk.startswith(LOST_LOG)]
        if failure_notices and len(failure_notices) == len(chunks):
            raise EngineUnavailable(failure_notices[0].rpartition(b"reasons: ")[2].decode("utf-8", "replace").strip())
        if not has_ended and not chunks:
            raise EngineUnavailable(f"no host delivered it within {LOG_SECONDS:g} s. Is one down? (docker node ls)")
        # The engine sends the last lines of each task in turn, so they have to be merged by time and cut again.
        by_time = sorted(map(_split_timestamp, chunks), key=lambda timed_chunk: timed_chunk[0])
        return by_time[-(lines or len(chunks)) :], has_ended

    def follow(self, service_id: str, after: bytes, since: int = 0) -> Iterator[tuple[bytes, str]]:
        """Yield new lines of the log with their timestamps as they arrive, until the engine goes away.

        Only lines later than `after`, a timestamp from `timed_logs`, are yielded.
        """
        with docker_errors():
            chunks = self.api.service_logs(
                service_id, stdout=True, stderr=True, tail=FOLLOW_LINES, since=since, follow=True, timestamps=True
            )
            for timestamp, text in map(_split_timestamp, chunks):
                if timestamp > after:
                    yield from ((timestamp, line) for line in text.decode("utf-8", "replace").splitlines())

    # Secrets, configs, images

    def secrets(self, stack: str) -> dict[str, str]:
        """Return the ids of the secrets that were created for this stack, by name."""
        with docker_errors():
            secrets = self.api.secrets(filters={"label": f"{STACK_LABEL}={stack}"})
        return {str(secret["Spec"]["Name"]): str(secret["ID"]) for secret in secrets}

    def make_secret(self, stack: str, name: str, value: str | bytes) -> None:
        content = value.encode() if isinstance(value, str) else value
        with docker_errors():
            self.api.create_secret(name, content, labels={STACK_LABEL: stack})

    def configs(self, stack: str) -> dict[str, str]:
        """Return the ids of the configs that were created for this stack, by name."""
        with docker_errors():
            configs = self.api.configs(filters={"label": f"{STACK_LABEL}={stack}"})
        return {str(config["Spec"]["Name"]): str(config["ID"]) for config in configs}

    def stored_specs(self, stack: str, kind: str) -> dict[str, Mapping[str, Any]]:
        """Return the specifications of the stack's "secrets" or "configs", by name."""
        list_objects = self.api.secrets if kind == "secrets" else self.api.configs
        with docker_errors():
            objects = list_objects(filters={"label": f"{STACK_LABEL}={stack}"})
        return {str(stored["Spec"]["Name"]): stored["Spec"] for stored in objects}

    def remove_secrets(self, ids: Sequence[str]) -> None:
        """Remove these secrets, except those that a service still uses."""
        _remove_unused(self.api.remove_secret, ids)

    def remove_configs(self, ids: Sequence[str]) -> None:
        """Remove these configs, except those that a service still uses."""
        _remove_unused(self.api.remove_config, ids)

    def networks(self, stack: str) -> list[str]:
        """Return the ids of the stack's networks."""
        return [str(network["Id"]) for network in self.network_details(stack)]

    def network_details(self, stack: str) -> list[Mapping[str, Any]]:
        """Return the stack's networks as Docker's API lists them."""
        with docker_errors():
            return list(self.api.networks(filters={"label": f"{STACK_LABEL}={stack}"}))

    def network_owners(self, name: str) -> list[str]:
        """Return, for each network with this name, the stack that it belongs to, or "" if it belongs to none."""
        with docker_errors():
            networks = self.api.networks(names=[name])
        return [
            str((network.get("Labels") or {}).get(STACK_LABEL, "")) for network in networks if network["Name"] == name
        ]

    def guests(self, network: str, stack: str) -> list[str]:
        """Describe the services and containers on the network that are not the stack's."""
        return [str(guest) for guest in self.network_guests(network, stack)]

    def network_guests(self, network: str, stack: str) -> list[NetworkGuest]:
        """Return the services and containers that keep the network with this id from being removed with the stack.

        This reads the managers' records. What the network itself knows is incomplete if the overlay is broken, or if
        this host has no container on it.
        """
        with docker_errors():
            specs = [service["Spec"] for service in self.api.services()]
            container_tasks = self.api.tasks(filters={"runtime": "attachment"})
        local_containers: Mapping[str, Any] = {}
        with suppress(Missing), docker_errors():  # it may have gone since it was listed
            local_containers = self.api.inspect_network(network).get("Containers") or {}
        guests = [
            NetworkGuest(spec["Name"], aliases=aliases)
            for spec in specs
            for aliases in _attachments(spec, network)
            if (spec.get("Labels") or {}).get(STACK_LABEL) != stack
        ]
        hosts = {node.id: node.name for node in self.nodes()}
        for task in container_tasks:
            if _attachments(task.get("Spec", {}), network) and not _task(task).is_over:
                container = task["Spec"]["NetworkAttachmentSpec"]["ContainerID"]
                name = local_containers.get(container, {}).get("Name", container[:12])
                guests.append(NetworkGuest(name, hosts.get(task["NodeID"], task["NodeID"])))
        return sorted(guests, key=str)

    def remove_network(self, network: str) -> None:
        """Remove the network with this id. Raises InUse, or Missing if it is gone or about to go."""
        try:
            with docker_errors():
                self.api.remove_network(network)
        except EngineUnavailable as error:
            # A removed network is listed until its last container has stopped. Removing it again gives HTTP 500 then.
            if f"network {network} not found" in str(error):
                raise Missing(str(error)) from error
            raise

    def image(self, name: str) -> Image | None:
        """Return the image's id and its digests in registries, or None if this host does not have the image."""
        try:
            with docker_errors():
                details = self.api.inspect_image(name)
        except Missing:
            return None
        digests = tuple(details.get("RepoDigests") or ())
        if digests and "@" not in name and self._invents_digests(details):
            digests = tuple(filter(self._is_in_registry, digests))
        return Image(str(details["Id"]), digests)

    def _invents_digests(self, image: Mapping[str, Any]) -> bool:
        """Tell whether the image's digests may be ones that no registry has.

        The containerd image store gives every tag a digest, pushed or not. Only images that we built are in doubt; all
        others are assumed to have been pulled.
        """
        if not any(label.startswith(OWN_LABELS) for label in (image.get("Config") or {}).get("Labels") or ()):
            return False
        with docker_errors():
            return CONTAINERD_STORE in (self.client.info().get("DriverStatus") or ())

    def _is_in_registry(self, digest: str) -> bool:
        """Tell whether a registry has the image with this digest. If the registry cannot be asked, the answer is no.

        For an image that a service already runs, the answer is yes without asking. Otherwise an outage of the registry
        would change the image's reference, and so restart the members.
        """
        if "/" not in digest or digest.startswith("rmqcluster/standin-"):  # nobody pushes to such names
            return False
        with docker_errors():
            if any(
                service["Spec"]["TaskTemplate"].get("ContainerSpec", {}).get("Image") == digest
                for service in self.api.services()
            ):
                return True
        try:
            with docker_errors():
                self.api.inspect_distribution(digest)
        except EngineUnavailable:
            return False
        return True

    # Changes to services

    def deploy(self, stack: str, text: str, directory: str) -> None:
        """Run `docker stack deploy` on the stack file `text`, whose relative paths refer to `directory`.

        The other hosts pull images with this host's registry login, if it has one. Raises CommandFailed.
        """
        argv = [self.program(), "stack", "deploy", "--resolve-image", "never", "--with-registry-auth", "-c", "-", stack]
        result = programs.run(argv, DEPLOY_SECONDS, env=self.program_environment(), cwd=directory, text=text)
        if result.timed_out:
            message = (
                f"docker stack deploy did not finish within {DEPLOY_SECONDS:g} s; its outcome is unknown. Try again"
            )
            raise CommandFailed(message, timed_out=True)
        if result.code:
            raise CommandFailed(f"docker stack deploy failed: {(result.err or result.out).strip()}")

    def force(self, service: Service) -> None:
        """Restart the service's tasks by its own update rules, as `docker service update --force` does."""
        with docker_errors():
            spec = self.api.inspect_service(service.id)["Spec"]
            template = {**spec["TaskTemplate"], "ForceUpdate": int(spec["TaskTemplate"].get("ForceUpdate", 0)) + 1}
            self.api.update_service(service.id, service.version, template, fetch_current_spec=True)

    def remove_service(self, service_id: str) -> None:
        with docker_errors():
            self.api.remove_service(service_id)


@contextmanager
def docker_errors(place: str = "") -> Iterator[None]:
    """Turn the errors of Docker's SDK, and of the libraries below it, into EngineUnavailable or its subclasses.

    `place` names the engine in the message, if the connection itself fails.
    """
    try:
        yield
    except NotFound as error:
        raise Missing(f"Docker does not know it: {error.explanation}") from error
    except APIError as error:
        message = str(error.explanation or error)
        is_in_use = "in use" in message or "active endpoints" in message
        if "DeadlineExceeded" in message:
            message += ". Swarm's managers may be electing a leader: try again when `docker node ls` shows one"
        if "docker swarm init" in message:
            message += (
                "\nIf Compose runs the cluster, it needs no Swarm. Type:  "
                "docker compose -f compose.dev.yml exec rabbitmq1 rmqcluster COMMAND"
            )
        raise (InUse if is_in_use else EngineUnavailable)(f"Docker refused: {message}") from error
    except ReadTimeout as error:
        message = f"Docker did not answer within {ANSWER_SECONDS} s: it is busy, or something that it depends on hangs"
        raise EngineUnavailable(f"{message}. See: docker ps; journalctl -u docker") from error
    except (DockerException, OSError, HTTPError) as error:
        if _is_socket_denied(error):
            raise EngineUnavailable(
                f"this user may not use Docker's socket: {place}permission denied. "
                'Join the group docker, then log in again:  sudo usermod -aG docker "$USER"'
            ) from error
        raise EngineUnavailable(f"no Docker engine answers: {place}{error}. Start it, or set DOCKER_HOST") from error


def _is_socket_denied(error: BaseException | None) -> bool:
    """Tell whether the error means that this user may not open Docker's socket.

    The SDK wraps the system's error several times. A denied file can be told apart because its error has a file name,
    and a firewall because it gives EPERM instead of EACCES.
    """
    while error is not None:
        if isinstance(error, PermissionError):
            return error.errno == errno.EACCES and error.filename is None
        error = error.__cause__ or error.__context__
    return False


def _split_timestamp(chunk: bytes) -> tuple[bytes, bytes]:
    """Split a chunk of a log into its timestamp and its text.

    The engine's own messages have no timestamp, and get one that sorts last.
    """
    if chunk.startswith(LOST_LOG):
        return _LAST, chunk
    timestamp, _, text = chunk.partition(b" ")
    return timestamp, text


def _remove_unused(remove: Any, ids: Sequence[str]) -> None:
    """Call `remove` with each id, skipping what is still in use or already gone."""
    for object_id in ids:
        try:
            with docker_errors():
                remove(object_id)
        except (InUse, Missing):
            continue


def _attachments(spec: Mapping[str, Any], network: str) -> list[tuple[str, ...]]:
    """Return the aliases of each attachment that a service's or task's specification has to this network."""
    attachments = spec.get("TaskTemplate", {}).get("Networks") or spec.get("Networks") or ()
    return [tuple(attachment.get("Aliases") or ()) for attachment in attachments if attachment["Target"] == network]


def _node(raw: Mapping[str, Any]) -> Node:
    """Convert a node from the form of Docker's API."""
    spec = raw["Spec"]
    description = raw.get("Description", {})
    return Node(
        id=str(raw["ID"]),
        name=str(description.get("Hostname", raw["ID"])),
        is_manager=spec.get("Role") == "manager",
        state=str(raw.get("Status", {}).get("State", "unknown")),
        takes_tasks=spec.get("Availability") == "active",
        address=str(raw.get("Status", {}).get("Addr", "")),
        labels=dict(spec.get("Labels") or {}),
        memory_bytes=description.get("Resources", {}).get("MemoryBytes") or None,
        system=description.get("Platform", {}).get("OS"),
    )


def _service(raw: Mapping[str, Any], stack: str) -> Service:
    """Convert a service from the form of Docker's API."""
    spec = raw["Spec"]
    update = raw.get("UpdateStatus") or {}
    template = dict(spec["TaskTemplate"])
    placement = template.pop("Placement", None) or {}
    ports = spec.get("EndpointSpec", {}).get("Ports") or []
    return Service(
        id=str(raw["ID"]),
        name=str(spec["Name"]).removeprefix(f"{stack}_"),
        image=str(template["ContainerSpec"]["Image"]),
        version=int(raw["Version"]["Index"]),
        labels=dict(spec.get("Labels") or {}),
        update=str(update.get("State", "")),
        update_words=str(update.get("Message", "")),
        template=json.dumps([template, ports], sort_keys=True),
        constraints=tuple(placement.get("Constraints") or ()),
        ports={int(port["TargetPort"]): int(port["PublishedPort"]) for port in ports if port.get("PublishedPort")},
        replicas=int(spec.get("Mode", {}).get("Replicated", {}).get("Replicas", 1)),
        previous_labels=dict((raw.get("PreviousSpec") or {}).get("Labels") or {}),
        spec=spec,
    )


def _task(raw: Mapping[str, Any]) -> SwarmTask:
    """Convert a task from the form of Docker's API."""
    status = raw.get("Status", {})
    container = raw.get("Spec", {}).get("ContainerSpec", {})
    environment = dict(line.partition("=")[::2] for line in container.get("Env") or ())
    drain = environment.get(WORKER_DRAIN.name, "")
    return SwarmTask(
        id=str(raw["ID"]),
        node_id=str(raw.get("NodeID", "")),
        wanted=str(raw.get("DesiredState", "")),
        state=str(status.get("State", "")),
        words=str(status.get("Err") or status.get("Message") or ""),
        container=str((status.get("ContainerStatus") or {}).get("ContainerID", "")),
        exit_code=(status.get("ContainerStatus") or {}).get("ExitCode"),
        since=str(status.get("Timestamp", "")),
        changed=str(raw.get("UpdatedAt", "")),
        image=str(container.get("Image", "")),
        drain_seconds=float(drain) if drain.isdecimal() else None,
        secrets=tuple(
            (mount.get("File", {}).get("Name", ""), mount["SecretName"]) for mount in container.get("Secrets") or ()
        ),
    )
