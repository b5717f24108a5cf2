"""Runs commands inside the stack: in a container of this host, else in a one-shot container that Swarm starts here.

A one-shot service has the image, environment, secrets and networks of the service that it replaces, and neither
its data nor its name: from any manager the whole overlay network can be reached, and no secret leaves Swarm.
"""

import struct
import time
import uuid
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from select import select
from typing import Any

import docker

from rmqcluster.base.commands import STATUS
from rmqcluster.base.config.load import OTHER_COOKIES_VARIABLE
from rmqcluster.base.process.programs import Completed
from rmqcluster.base.retry import Retry
from rmqcluster.deploy.swarm import facts, host_job
from rmqcluster.deploy.swarm.engine.client import Engine, docker_errors
from rmqcluster.deploy.swarm.facts import ONE_SHOT_LABEL, SOCKET, STACK_LABEL, EngineUnavailable, Missing, SwarmTask

START_SECONDS = 90.0
POLL_SECONDS = 0.5
COMMAND_SECONDS = 60.0  # of one command in a container
CHUNK_BYTES, FRAME_BYTES = 65536, 8
CODE_SECONDS, CODE_POLL_SECONDS = 3.0, 0.05
LIFE_SECONDS = 3600  # of a one-shot container whose creator has died
UNLIMITED = 1024 * 1024
COOKIE_KEY = "rabbitmq_erlang_cookie"
ALL_HOSTS = "hosts"  # what such a job stands for
READABLE_LOG = {"type": "json-file"}  # whatever this engine sends its logs to


@dataclass(frozen=True, slots=True)
class Overrides:
    """Where a one-shot container differs from the service that it replaces."""

    image: str = ""
    environment: Mapping[str, str] = field(default_factory=dict)
    stands_for: str = ""
    secrets: Sequence[str] = ()  # further ones, by their names in Swarm


def mounted(secret: str) -> str:
    """Where a one-shot container has one of its further secrets."""
    return f"/run/secrets/{secret}"


def local(engine: Engine, stack: str, service: str) -> str | None:
    """The running container of a service on this host; it is found without Swarm's managers."""
    with docker_errors():
        found = engine.api.containers(
            filters={"label": f"{facts.SERVICE_LABEL}={stack}_{service}", "status": "running"}
        )
    # The newest comes first. Of two servers, that one only waits for the volume.
    place = -1 if service in (facts.REDIS_ROLE, facts.POSTGRES_ROLE) else 0
    return str(found[place]["Id"]) if found else None


def run(
    engine: Engine,
    container: str,
    argv: Sequence[str],
    seconds: float | None = None,
    variables: Mapping[str, str] | None = None,
) -> Completed:
    """Run a command and return its output. Raises EngineUnavailable on timeout or an unknown outcome."""
    with docker_errors():
        made = str(engine.api.exec_create(container, list(argv), environment=variables)["Id"])
        with _stream(engine, made) as stream:
            said = _read(stream, f"`{argv[0]}` in container {container[:12]}", seconds or COMMAND_SECONDS)
    return Completed(_exit_code(engine, made, argv[0]), *_apart(said))


@contextmanager
def _stream(engine: Engine, command: str) -> Iterator[Any]:
    """The SDK returns the raw socket of a connection, and keeps the response that would close it."""
    with closing(engine.api.exec_start(command, socket=True)) as stream:
        try:
            yield stream
        finally:
            response = getattr(stream, "_response", None)
            if response is not None:
                response.close()


def _read(stream: Any, what: str, seconds: float) -> bytes:
    """Read to the end, within the time for a command: the SDK's own way of reading has no deadline."""
    deadline, parts = time.monotonic() + seconds, list[bytes]()
    while select([stream], [], [], max(0.0, deadline - time.monotonic()))[0]:
        part = stream.read(CHUNK_BYTES)  # as much as there is, including what TLS has buffered
        if not part:
            return b"".join(parts)
        parts.append(part)
    words = f"{what} did not end within {seconds:g} s. It may hang: docker ps; {STATUS}"
    raise EngineUnavailable(words)


def _apart(said: bytes) -> tuple[bytes, bytes]:
    """Output and error output; Docker's API, "attach to a container": frames of stream, three zeros, length, text."""
    texts, at = {1: b"", 2: b""}, 0
    while at + FRAME_BYTES <= len(said):
        stream, length = struct.unpack_from(">BxxxL", said, at)
        at += FRAME_BYTES
        texts[stream] = texts.get(stream, b"") + said[at : at + length]
        at += length
    return texts[1], texts[2]


def _exit_code(engine: Engine, command: str, name: str) -> int:
    """The engine may record it shortly after the last output. Unknown is not success."""

    def codes() -> list[int]:
        with docker_errors():
            found = engine.api.exec_inspect(command)
        return [int(found["ExitCode"])] if not found.get("Running") and found.get("ExitCode") is not None else []

    for code in Retry(CODE_SECONDS, CODE_POLL_SECONDS).until(codes):
        return code
    raise EngineUnavailable(f"how `{name}` ended is unknown: its container may have gone. Try again")


def is_running(engine: Engine, container: str) -> bool:
    try:
        with docker_errors():
            return bool(engine.api.inspect_container(container)["State"]["Running"])
    except Missing:
        return False


@contextmanager
def one_shot(
    engine: Engine,
    stack: str,
    service: str,
    argv: Sequence[str] = (),
    ports: Sequence[int] = (),
    overrides: Overrides | None = None,
) -> Iterator[str]:
    """A container on this host in place of that service; it is gone afterwards.

    `argv` is what it runs instead of waiting for commands. `ports` are published on this host, each on a free one.
    """
    _clear_leftovers(engine, stack)
    me = engine.my_node()
    for node in engine.nodes():
        if node.id == me and not node.takes_tasks:
            raise EngineUnavailable(
                f"{node.name} takes no tasks, so the stack cannot be reached from it. Type this on another manager, "
                f"or:  docker node update --availability active {node.name}"
            )
    with docker_errors():
        spec = engine.api.inspect_service(f"{stack}_{service}")["Spec"]["TaskTemplate"]
    on_free_ports = [{"Protocol": "tcp", "TargetPort": port, "PublishMode": "host"} for port in ports]
    endpoint = docker.types.EndpointSpec(mode="dnsrr", ports=on_free_ports)
    once = docker.types.ServiceMode("replicated", 1)
    own, ids = overrides or Overrides(), engine.secrets(stack)
    if cookies := _cookies(spec, ids):  # a rotation is under way, and it has no volume to learn that from
        files = {OTHER_COOKIES_VARIABLE: ":".join(map(mounted, cookies))}
        own = replace(own, environment={**own.environment, **files}, secrets=(*own.secrets, *cookies))
    template = _visiting(spec, argv, me, own)
    if own.secrets:
        more = [docker.types.SecretReference(ids[name], name) for name in own.secrets]
        template["ContainerSpec"]["Secrets"] = [*(template["ContainerSpec"].get("Secrets") or ()), *more]
    with _service(engine, stack, own.stands_for or service, template, once, endpoint) as made:
        yield _started(engine, made, service).container


def versions(secret: str, secrets: Collection[str]) -> list[str]:
    """Those of `secrets` that have held the same variable: their names differ in the hash at the end."""
    return sorted(name for name in secrets if name.rpartition("_")[0] == secret.rpartition("_")[0])


def _cookies(spec: Mapping[str, Any], secrets: Collection[str]) -> list[str]:
    """All of the stack's, if one is not the service's own. That may be an operator's secret, with any name."""
    used = [one for one in spec["ContainerSpec"].get("Secrets") or () if one.get("File", {}).get("Name") == COOKIE_KEY]
    if not used:
        return []
    own = used[0]["SecretName"]
    found = {*versions(own, secrets), *(name for name in secrets if COOKIE_KEY in name)}
    return sorted(found) if found - {own} else []


@contextmanager
def _service(
    engine: Engine, stack: str, stands_for: str, template: Mapping[str, Any], mode: Any, endpoint: Any
) -> Iterator[str]:
    """The id of a one-shot service, which is gone afterwards."""
    name, labels = f"{stack}_one-shot-{uuid.uuid4().hex[:8]}", {STACK_LABEL: stack, ONE_SHOT_LABEL: stands_for}
    with docker_errors():
        made = engine.api.create_service(template, name=name, labels=labels, mode=mode, endpoint_spec=endpoint)
    try:
        yield str(made["ID"])
    finally:
        with suppress(Missing):
            engine.remove_service(str(made["ID"]))


def on_hosts(
    engine: Engine, stack: str, image: str, argv: Sequence[str], seconds: float, only: Collection[str] = ()
) -> dict[str, Completed]:
    """Run a command in that image on every host, or on `only` one (node ids), with the engine's socket, as root.

    It runs only where that socket proves to be the node's own engine.
    Node id -> how it ended. A host that is not ready, or whose task has not ended in time, is missing in the result.
    """
    guarded = host_job.command(host_job.beside_own_engine.__name__, *argv)

    def through(socket: str, nodes: set[str], constraints: Sequence[str]) -> dict[str, SwarmTask]:
        access = {
            "Mounts": [{"Type": "bind", "Source": socket, "Target": SOCKET}],
            "Env": [host_job.NODE_VARIABLE + "={{.Node.ID}}"],
        }
        with _job(engine, stack, image, guarded, constraints, access) as job:
            return _ended(engine, job, nodes, seconds)

    waiting = {node.id for node in engine.nodes() if node.is_ready and (not only or node.id in only)}
    placement = [f"node.id == {node}" for node in only]
    own_node = engine.my_node()
    scheme, _, path = engine.environment["DOCKER_HOST"].partition("://")
    tasks: dict[str, SwarmTask] = {}
    if own_node in waiting and scheme == "unix" and path.startswith("/") and path != SOCKET:
        tasks = through(path, {own_node}, [f"node.id == {own_node}"])
        # The path of a forwarded socket means nothing on the engine's host.
        if not any(task.state == "rejected" or task.exit_code == host_job.WRONG_ENGINE for task in tasks.values()):
            waiting.remove(own_node)
            placement.append(f"node.id != {own_node}")
    if waiting:
        tasks |= through(SOCKET, waiting, placement)
    return {node: _outcome(task) for node, task in tasks.items()}


def _outcome(task: SwarmTask) -> Completed:
    is_wrong = task.exit_code == host_job.WRONG_ENGINE
    words = f"{SOCKET} there is not the engine of this Swarm node" if is_wrong else task.words
    return Completed(0 if task.state == "complete" else task.exit_code or 1, stderr=words.encode())


def last_line_of_job(
    engine: Engine, stack: str, image: str, argv: Sequence[str], node: str, access: Mapping[str, Any]
) -> str:
    """Run a command on one host, as root, with the mounts and secrets of `access`. Raises EngineUnavailable."""
    with _job(engine, stack, image, argv, [f"node.id == {node}"], access) as job:
        task = _ended(engine, job, {node}, START_SECONDS).get(node)
        if task is None or task.state != "complete":
            raise EngineUnavailable(task.words if task else "no answer")
        return "".join(Retry(CODE_SECONDS, POLL_SECONDS).until(lambda: engine.logs(job, 1)))


def _job(
    engine: Engine, stack: str, image: str, argv: Sequence[str], constraints: Sequence[str], access: Mapping[str, Any]
) -> AbstractContextManager[str]:
    template = {
        "ContainerSpec": {
            "Image": image,
            "Command": [argv[0]],
            "Args": list(argv[1:]),
            "User": "0",
            "Healthcheck": {"Test": ["NONE"]},
            **access,
        },
        "RestartPolicy": {"Condition": "none"},
        "Placement": {"Constraints": list(constraints)},
        "LogDriver": {"Name": READABLE_LOG["type"]},
    }
    return _service(engine, stack, ALL_HOSTS, template, docker.types.ServiceMode("global"), {})


def _visiting(spec: Mapping[str, Any], argv: Sequence[str], node: str, own: Overrides) -> dict[str, Any]:
    container = dict(spec["ContainerSpec"])
    if own.image:
        container["Image"] = own.image
    if own.environment:
        kept = [line for line in container.get("Env") or () if line.partition("=")[0] not in own.environment]
        container["Env"] = [*kept, *(f"{name}={value}" for name, value in own.environment.items())]
    for name in ("Hostname", "Healthcheck", "StopSignal", "StopGracePeriod"):
        container.pop(name, None)
    mounts = [_in_memory(mount) for mount in container.get("Mounts") or ()]
    argv = list(argv) or ["sleep", str(LIFE_SECONDS)]
    container |= {"Command": argv[:1], "Args": argv[1:], "Mounts": mounts, "Healthcheck": {"Test": ["NONE"]}}
    return {
        "ContainerSpec": container,
        "Networks": [{"Target": network["Target"]} for network in spec.get("Networks") or ()],
        "Placement": {"Constraints": [f"node.id == {node}"]},
        "RestartPolicy": {"Condition": "none"},
        "LogDriver": spec.get("LogDriver"),
    }


def _in_memory(mount: Mapping[str, Any]) -> dict[str, Any]:
    """What was a tmpfs has to be writable, and the default mode depends on runc's version."""
    options = {"TmpfsOptions": {"Mode": 0o1777}} if mount.get("Type") == "tmpfs" else {}
    return {"Type": "tmpfs", "Target": mount["Target"], **options}


def _started(engine: Engine, service_id: str, stands_for: str) -> SwarmTask:
    task = Retry(START_SECONDS, POLL_SECONDS).until(
        lambda: next((task for task in engine.tasks(service_id) if task.runs or task.is_over), None)
    )
    if task is None or not task.runs:
        words = task.words if task is not None else f"Swarm did not start it within {START_SECONDS:g} s"
        raise EngineUnavailable(
            f"the stack cannot be reached from this host: a one-shot container in place of {stands_for} does not run "
            f"here ({words})"
        )
    return task


def _ended(engine: Engine, service_id: str, nodes: set[str], seconds: float) -> dict[str, SwarmTask]:
    def over() -> dict[str, SwarmTask]:
        return {task.node_id: task for task in engine.tasks(service_id) if task.is_over and task.node_id in nodes}

    Retry(seconds, POLL_SECONDS).until_gone(lambda: nodes - over().keys())
    return over()


def _clear_leftovers(engine: Engine, stack: str) -> None:
    """Remove those of killed commands, whose containers have ended. Jobs stay: their outcome may still be read."""
    for service_id, stands_for in one_shots(engine, stack).items():
        tasks = engine.tasks(service_id) if stands_for != ALL_HOSTS else ()
        if tasks and all(task.is_over for task in tasks):
            with suppress(Missing):
                engine.remove_service(service_id)


def one_shots(engine: Engine, stack: str) -> dict[str, str]:
    """All one-shot services: id -> the service that each replaces."""
    with docker_errors():
        found = engine.api.services(filters={"label": [f"{STACK_LABEL}={stack}", ONE_SHOT_LABEL]})
    return {str(one["ID"]): str(one["Spec"]["Labels"].get(ONE_SHOT_LABEL)) for one in found}


def open_files_limit(engine: Engine, image: str) -> int:
    """The highest number of open files that this host's engine allows a container."""
    with docker_errors():
        asked = engine.client.containers.run(
            image, ["-c", "ulimit -Hn"], entrypoint="sh", network_mode="none", log_config=READABLE_LOG, detach=True
        )
        try:
            asked.wait(timeout=COMMAND_SECONDS)
            text = bytes(asked.logs()).decode("utf-8", "replace").strip()
        finally:
            asked.remove(v=True, force=True)  # with the volume that the image declares
    return int(text) if text.isdecimal() else UNLIMITED
