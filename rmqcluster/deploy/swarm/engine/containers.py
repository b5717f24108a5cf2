"""Runs commands inside the stack: in its containers on this host, or in temporary ones that Swarm starts.

A *one-shot* container stands in for one of the stack's services, and runs on this host. It has that service's image,
environment, secrets and networks, but neither its data nor its name. That way, any manager can reach the whole overlay
network, and no secret leaves Swarm.

A *job* runs one command on chosen hosts, for example to reach their volumes or their Docker engines.
"""

import struct
import time
import uuid
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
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
COMMAND_SECONDS = 60.0  # the default time limit for a command in a container
CHUNK_BYTES = 65536
FRAME_BYTES = 8  # the length of a frame's header in Docker's output stream
CODE_SECONDS = 3.0  # how long to wait for the exit code, or a job's log, after a command has ended
CODE_POLL_SECONDS = 0.05
LIFE_SECONDS = 3600  # a one-shot container ends by itself after this time, in case its creator has died
UNLIMITED = 1024 * 1024  # the number of open files to assume if the engine sets no limit
COOKIE_KEY = "rabbitmq_erlang_cookie"
ACCEPT_SECONDS = 6.0  # a host that has not accepted a task by then is taken to be silent
NOBODY = "65534"
ALL_HOSTS = "hosts"  # the value of ONE_SHOT_LABEL on a job, which stands in for no service
OF_MOVE = "move"  # the same on a job that copies a member's data
BESIDE = "beside"  # the same on the containers of `beside`
READABLE_LOG = {"type": "json-file"}  # a log driver that can be read back, whatever the engine's default is


@dataclass(frozen=True, slots=True)
class Overrides:
    """How a one-shot container differs from the service that it stands in for."""

    image: str = ""
    environment: Mapping[str, str] = field(default_factory=dict)
    stands_for: str = ""  # the value of its ONE_SHOT_LABEL; by default the name of the service
    secrets: Sequence[str] = ()  # additional secrets, by their names in Swarm


@dataclass(frozen=True, slots=True)
class HostContainer:
    """A temporary container that runs on some host."""

    id: str
    address: str  # on the stack's network


def mounted(secret: str) -> str:
    """Return the path at which a container has the secret with this name."""
    return f"/run/secrets/{secret}"


def local(engine: Engine, stack: str, service: str) -> str | None:
    """Return the id of the service's running container on this host, or None. This works without Swarm's managers."""
    with docker_errors():
        running = engine.api.containers(
            filters={"label": f"{facts.SERVICE_LABEL}={stack}_{service}", "status": "running"}
        )
    # Docker lists the newest first. If Redis or PostgreSQL runs twice, the newer container is only waiting for
    # the volume, so take the oldest.
    index = -1 if service in (facts.REDIS_ROLE, facts.POSTGRES_ROLE) else 0
    return str(running[index]["Id"]) if running else None


def run(
    engine: Engine,
    container: str,
    argv: Sequence[str],
    seconds: float | None = None,
    variables: Mapping[str, str] | None = None,
) -> Completed:
    """Run a command in a container, and return its exit code and output.

    Raises EngineUnavailable if it takes longer than `seconds`, or if its outcome is unknown.
    """
    with docker_errors():
        exec_id = str(engine.api.exec_create(container, list(argv), environment=variables)["Id"])
        with _stream(engine, exec_id) as stream:
            frames = _read(stream, f"`{argv[0]}` in container {container[:12]}", seconds or COMMAND_SECONDS)
    return Completed(_exit_code(engine, exec_id, argv[0]), *_split_output(frames))


@contextmanager
def _stream(engine: Engine, exec_id: str) -> Iterator[Any]:
    """Start a prepared command, and yield the socket with its output.

    The SDK returns the connection's raw socket, and keeps the HTTP response that owns it. Both are closed here.
    """
    with closing(engine.api.exec_start(exec_id, socket=True)) as stream:
        try:
            yield stream
        finally:
            response = getattr(stream, "_response", None)
            if response is not None:
                response.close()


def _read(stream: Any, description: str, seconds: float) -> bytes:
    """Read a stream to its end, or raise EngineUnavailable after `seconds`. The SDK's own reader has no deadline."""
    deadline = time.monotonic() + seconds
    parts = list[bytes]()
    while select([stream], [], [], max(0.0, deadline - time.monotonic()))[0]:
        part = stream.read(CHUNK_BYTES)  # returns what is available, including what TLS has buffered
        if not part:
            return b"".join(parts)
        parts.append(part)
    message = f"{description} did not end within {seconds:g} s. It may hang: docker ps; {STATUS}"
    raise EngineUnavailable(message)


def _split_output(frames: bytes) -> tuple[bytes, bytes]:
    """Split Docker's multiplexed stream into standard output and standard error.

    Each frame has the stream's number, three zero bytes, the length, and then the data. See "attach to a container" in
    Docker's API.
    """
    outputs = {1: b"", 2: b""}
    offset = 0
    while offset + FRAME_BYTES <= len(frames):
        stream, length = struct.unpack_from(">BxxxL", frames, offset)
        offset += FRAME_BYTES
        outputs[stream] = outputs.get(stream, b"") + frames[offset : offset + length]
        offset += length
    return outputs[1], outputs[2]


def _exit_code(engine: Engine, exec_id: str, program: str) -> int:
    """Return the exit code of a command, which the engine may record only shortly after its last output.

    Raises EngineUnavailable if the code stays unknown, since that must not count as success.
    """

    def codes() -> list[int]:
        """Return the code in a list, so that 0 counts as an answer too. The list is empty while there is none."""
        with docker_errors():
            details = engine.api.exec_inspect(exec_id)
        return [int(details["ExitCode"])] if not details.get("Running") and details.get("ExitCode") is not None else []

    for code in Retry(CODE_SECONDS, CODE_POLL_SECONDS).until(codes):
        return code
    raise EngineUnavailable(f"how `{program}` ended is unknown: its container may have gone. Try again")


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
    """Start a container on this host that stands in for the service, yield its id, and remove it afterwards.

    It runs `argv`; by default it sleeps, so that commands can be run in it. Each of `ports` is published on a free port
    of this host.
    """
    _clear_leftovers(engine, stack)
    own_node = engine.my_node()
    for node in engine.nodes():
        if node.id == own_node and not node.takes_tasks:
            raise EngineUnavailable(
                f"{node.name} takes no tasks, so the stack cannot be reached from it. Type this on another manager, "
                f"or:  docker node update --availability active {node.name}"
            )
    with docker_errors():
        spec = engine.api.inspect_service(f"{stack}_{service}")["Spec"]["TaskTemplate"]
    published_ports = [{"Protocol": "tcp", "TargetPort": port, "PublishMode": "host"} for port in ports]
    endpoint = docker.types.EndpointSpec(mode="dnsrr", ports=published_ports)
    single_replica = docker.types.ServiceMode("replicated", 1)
    effective = overrides or Overrides()
    secret_ids = engine.secrets(stack)
    # During a rotation it gets all cookies as secrets, because it has no volume from which to learn them.
    if cookies := _cookies(spec, secret_ids):
        cookie_variable = {OTHER_COOKIES_VARIABLE: ":".join(map(mounted, cookies))}
        effective = replace(
            effective, environment={**effective.environment, **cookie_variable}, secrets=(*effective.secrets, *cookies)
        )
    template = _one_shot_template(spec, argv, own_node, effective)
    if effective.secrets:
        extra_secrets = [docker.types.SecretReference(secret_ids[name], name) for name in effective.secrets]
        template["ContainerSpec"]["Secrets"] = [*(template["ContainerSpec"].get("Secrets") or ()), *extra_secrets]
    with _temporary_service(
        engine, stack, effective.stands_for or service, template, single_replica, endpoint
    ) as service_id:
        yield _await_started(engine, service_id, service).container


def versions(secret: str, secrets: Collection[str]) -> list[str]:
    """Return those of `secrets` that are versions of `secret`: their names differ only in the hash at the end."""
    return sorted(name for name in secrets if name.rpartition("_")[0] == secret.rpartition("_")[0])


def _cookies(spec: Mapping[str, Any], secrets: Collection[str]) -> list[str]:
    """Return the names of all the stack's cookie secrets, or nothing if the service's own is the only one.

    The service's own cookie may be a secret that the operator made, with any name.
    """
    cookie_mounts = [
        mount for mount in spec["ContainerSpec"].get("Secrets") or () if mount.get("File", {}).get("Name") == COOKIE_KEY
    ]
    if not cookie_mounts:
        return []
    own_cookie = cookie_mounts[0]["SecretName"]
    cookies = {*versions(own_cookie, secrets), *(name for name in secrets if COOKIE_KEY in name)}
    return sorted(cookies) if cookies - {own_cookie} else []


@contextmanager
def _temporary_service(
    engine: Engine, stack: str, stands_for: str, template: Mapping[str, Any], mode: Any, endpoint: Any
) -> Iterator[str]:
    """Create a temporary service for a one-shot container or a job, yield its id, and remove it afterwards."""
    name = f"{stack}_one-shot-{uuid.uuid4().hex[:8]}"
    labels = {STACK_LABEL: stack, ONE_SHOT_LABEL: stands_for}
    with docker_errors():
        created = engine.api.create_service(template, name=name, labels=labels, mode=mode, endpoint_spec=endpoint)
    try:
        yield str(created["ID"])
    finally:
        with suppress(Missing):
            engine.remove_service(str(created["ID"]))


def on_hosts(
    engine: Engine, stack: str, image: str, argv: Sequence[str], seconds: float, only: Collection[str] = ()
) -> dict[str, Completed]:
    """Run a command as a job on every host, or only on the one whose node id is in `only`.

    It runs as root, in `image`, with the Docker socket mounted, and only where that socket proves to belong to the
    node's own engine. Returns the outcome by node id. A host that is not ready, or whose task has not ended within
    `seconds`, is missing from the result.
    """
    guarded_argv = host_job.command(host_job.beside_own_engine, *argv)

    def run_with_socket(socket: str, nodes: set[str], constraints: Sequence[str]) -> dict[str, SwarmTask]:
        """Run the job with the hosts' socket at this path, and return the tasks that ended, by node id."""
        access = {
            "Mounts": [{"Type": "bind", "Source": socket, "Target": SOCKET}],
            "Env": [host_job.NODE_VARIABLE + "={{.Node.ID}}"],
        }
        with _job(engine, stack, image, guarded_argv, constraints, access) as job:
            return _await_ended(engine, job, nodes, seconds)

    pending_nodes = {node.id for node in engine.nodes() if node.is_ready and (not only or node.id in only)}
    placement = [f"node.id == {node}" for node in only]
    own_node = engine.my_node()
    scheme, _, path = engine.environment["DOCKER_HOST"].partition("://")
    tasks: dict[str, SwarmTask] = {}
    # If this host's engine is reached through an unusual socket, its job first tries that path.
    if own_node in pending_nodes and scheme == "unix" and path.startswith("/") and path != SOCKET:
        tasks = run_with_socket(path, {own_node}, [f"node.id == {own_node}"])
        # The path of a forwarded socket means nothing on the engine's host. If the attempt failed in that way,
        # this node is tried again below, with the usual socket.
        if not any(task.state == "rejected" or task.exit_code == host_job.WRONG_ENGINE for task in tasks.values()):
            pending_nodes.remove(own_node)
            placement.append(f"node.id != {own_node}")
    if pending_nodes:
        tasks |= run_with_socket(SOCKET, pending_nodes, placement)
    return {node: _outcome(task) for node, task in tasks.items()}


def try_images(engine: Engine, stack: str, hosts: Mapping[str, set[str]]) -> dict[str, dict[str, SwarmTask]]:
    """Run an empty job in each image on its `hosts`, and return the tasks that ended in time, by image and node id.

    The job needs nothing but its image, and Swarm rejects it on a host that cannot get that.
    """
    ready_nodes = {node.id for node in engine.nodes() if node.is_ready}
    with ExitStack() as cleanup:
        jobs = {}
        for image, nodes in hosts.items():
            placement = [f"node.id != {node}" for node in sorted(ready_nodes - nodes)]
            jobs[image] = cleanup.enter_context(_job(engine, stack, image, ["true"], placement, {}))
        return {
            image: _await_ended(engine, job, hosts[image] & ready_nodes, START_SECONDS) for image, job in jobs.items()
        }


def _outcome(task: SwarmTask) -> Completed:
    """Convert a job's ended task into an exit code and a message."""
    is_wrong_engine = task.exit_code == host_job.WRONG_ENGINE
    message = f"{SOCKET} there is not the engine of this Swarm node" if is_wrong_engine else task.words
    return Completed(0 if task.state == "complete" else task.exit_code or 1, stderr=message.encode())


def last_line_of_job(
    engine: Engine, stack: str, image: str, argv: Sequence[str], node: str, access: Mapping[str, Any]
) -> str:
    """Run a command as root on one host, and return the last line of its log.

    `access` adds mounts and secrets to the container's specification. Raises EngineUnavailable if the command fails.
    """
    with _job(engine, stack, image, argv, [f"node.id == {node}"], access) as job:
        task = _await_ended(engine, job, {node}, START_SECONDS).get(node)
        if task is None or task.state != "complete":
            raise EngineUnavailable(task.words if task else "no answer")
        return "".join(Retry(CODE_SECONDS, POLL_SECONDS).until(lambda: engine.logs(job, 1)))


def lines_from_networks(
    engine: Engine,
    stack: str,
    image: str,
    argv: Sequence[str],
    nodes: set[str],
    networks: Sequence[str],
    seconds: float,
) -> list[str]:
    """Run a command without privileges on these hosts and networks, and return the one line that each prints.

    Raises EngineUnavailable unless its task ends on all of them within `seconds`. So each host is known to be alive.
    """
    ends_at = time.monotonic() + seconds
    constraints = [f"node.id != {node.id}" for node in engine.nodes() if node.id not in nodes]
    access = {"User": NOBODY, "Dir": "/", "Env": [host_job.NODE_VARIABLE + "={{.Node.ID}}"]}
    with _job(engine, stack, image, argv, constraints, access, networks) as job:

        def silent_nodes() -> set[str]:
            return nodes - _accepting(engine, job)

        is_accepted = not Retry(min(ACCEPT_SECONDS, seconds), POLL_SECONDS).until_gone(silent_nodes)
        if not is_accepted or nodes - _await_ended(engine, job, nodes, ends_at - time.monotonic()).keys():
            raise EngineUnavailable("a job did not end on every host. Is one down? (docker node ls)")
        return Retry(CODE_SECONDS, POLL_SECONDS).until(
            lambda: engine.logs(job, len(nodes)), lambda lines: len(lines) == len(nodes)
        )


@contextmanager
def beside(
    engine: Engine, stack: str, nodes: set[str], container: Mapping[str, Any], network: Mapping[str, Any]
) -> Iterator[dict[str, HostContainer]]:
    """Run this container on these hosts and in this network, and yield those that have started, by node id.

    A host that does not even accept its task is not waited for.
    """
    template = {
        "ContainerSpec": {"Healthcheck": {"Test": ["NONE"]}, "StopSignal": "SIGKILL", **container},
        "Networks": [{"Target": network["Target"]}],
        "RestartPolicy": {"Condition": "none"},
        "Placement": {"Constraints": [f"node.id != {node.id}" for node in engine.nodes() if node.id not in nodes]},
    }
    endpoint = docker.types.EndpointSpec(mode="dnsrr")
    with _temporary_service(engine, stack, BESIDE, template, docker.types.ServiceMode("global"), endpoint) as job:
        Retry(ACCEPT_SECONDS, POLL_SECONDS).until_gone(lambda: nodes - _accepting(engine, job))
        awaited = nodes & _accepting(engine, job)
        Retry(START_SECONDS, POLL_SECONDS).until_gone(
            lambda: awaited - {task.node_id for task in engine.tasks(job) if task.runs or task.is_over}
        )
        with docker_errors():
            tasks = [
                task for task in engine.api.tasks(filters={"service": job}) if task["Status"]["State"] == "running"
            ]
        yield {
            task["NodeID"]: HostContainer(
                task["Status"]["ContainerStatus"]["ContainerID"],
                task["NetworksAttachments"][0]["Addresses"][0].partition("/")[0],
            )
            for task in tasks
        }


def _accepting(engine: Engine, job: str) -> set[str]:
    """Return the ids of the hosts that have accepted their task of this job."""
    return {task.node_id for task in engine.tasks(job) if task.state not in ("new", "pending", "assigned")}


def move_job(
    engine: Engine, stack: str, node: str, container: Mapping[str, Any], networks: Sequence[Mapping[str, Any]]
) -> AbstractContextManager[str]:
    """Return a context manager that runs this container once on one host, and yields its service id."""
    template = {
        "ContainerSpec": {"Healthcheck": {"Test": ["NONE"]}, "StopSignal": "SIGKILL", **container},
        "Networks": list(networks),
        "RestartPolicy": {"Condition": "none"},
        "Placement": {"Constraints": [f"node.id == {node}"]},
        "LogDriver": {"Name": READABLE_LOG["type"]},
    }
    mode = docker.types.ServiceMode("replicated", 1)
    return _temporary_service(engine, stack, OF_MOVE, template, mode, docker.types.EndpointSpec(mode="dnsrr"))


def _job(
    engine: Engine,
    stack: str,
    image: str,
    argv: Sequence[str],
    constraints: Sequence[str],
    access: Mapping[str, Any],
    networks: Sequence[str] = (),
) -> AbstractContextManager[str]:
    """Return a context manager that starts a job on each host that meets the constraints, and yields its service id."""
    template = {
        "ContainerSpec": {
            "Image": image,
            "Command": [argv[0]],
            "Args": list(argv[1:]),
            "User": "0",
            "Healthcheck": {"Test": ["NONE"]},
            **access,
        },
        "Networks": [{"Target": network} for network in networks],
        "RestartPolicy": {"Condition": "none"},
        "Placement": {"Constraints": list(constraints)},
        "LogDriver": {"Name": READABLE_LOG["type"]},
    }
    return _temporary_service(engine, stack, ALL_HOSTS, template, docker.types.ServiceMode("global"), {})


def _one_shot_template(spec: Mapping[str, Any], argv: Sequence[str], node: str, overrides: Overrides) -> dict[str, Any]:
    """Derive the task template of a one-shot container on `node` from the task template of a service."""
    container = dict(spec["ContainerSpec"])
    if overrides.image:
        container["Image"] = overrides.image
    if overrides.environment:
        kept = [line for line in container.get("Env") or () if line.partition("=")[0] not in overrides.environment]
        container["Env"] = [*kept, *(f"{name}={value}" for name, value in overrides.environment.items())]
    for name in ("Hostname", "Healthcheck", "StopSignal", "StopGracePeriod"):
        container.pop(name, None)
    mounts = [_as_tmpfs(mount) for mount in container.get("Mounts") or ()]
    argv = list(argv) or ["sleep", str(LIFE_SECONDS)]
    container |= {"Command": argv[:1], "Args": argv[1:], "Mounts": mounts, "Healthcheck": {"Test": ["NONE"]}}
    return {
        "ContainerSpec": container,
        "Networks": [{"Target": network["Target"]} for network in spec.get("Networks") or ()],
        "Placement": {"Constraints": [f"node.id == {node}"]},
        "RestartPolicy": {"Condition": "none"},
        "LogDriver": spec.get("LogDriver"),
    }


def _as_tmpfs(mount: Mapping[str, Any]) -> dict[str, Any]:
    """Return an empty tmpfs mount to take the place of this mount.

    One that was a tmpfs already has to be writable, so it gets an explicit mode: the default depends on runc's version.
    """
    options = {"TmpfsOptions": {"Mode": 0o1777}} if mount.get("Type") == "tmpfs" else {}
    return {"Type": "tmpfs", "Target": mount["Target"], **options}


def _await_started(engine: Engine, service_id: str, stands_for: str) -> SwarmTask:
    """Wait until a one-shot service's task runs, and return it. Raises EngineUnavailable if it does not start."""
    task = Retry(START_SECONDS, POLL_SECONDS).until(
        lambda: next((task for task in engine.tasks(service_id) if task.runs or task.is_over), None)
    )
    if task is None or not task.runs:
        reason = task.words if task is not None else f"Swarm did not start it within {START_SECONDS:g} s"
        raise EngineUnavailable(
            f"the stack cannot be reached from this host: a one-shot container in place of {stands_for} does not run "
            f"here ({reason})"
        )
    return task


def _await_ended(engine: Engine, service_id: str, nodes: set[str], seconds: float) -> dict[str, SwarmTask]:
    """Wait up to `seconds` for a job to end on all these nodes, and return the tasks that have ended, by node id."""

    def ended_tasks() -> dict[str, SwarmTask]:
        return {task.node_id: task for task in engine.tasks(service_id) if task.is_over and task.node_id in nodes}

    Retry(seconds, POLL_SECONDS).until_gone(lambda: nodes - ended_tasks().keys())
    return ended_tasks()


def _clear_leftovers(engine: Engine, stack: str) -> None:
    """Remove the one-shot services that killed commands have left behind, once their containers have ended.

    Jobs are kept, because another command may still want to read their outcome.
    """
    for service_id, stands_for in one_shots(engine, stack).items():
        tasks = engine.tasks(service_id) if stands_for not in (ALL_HOSTS, OF_MOVE) else ()
        if tasks and all(task.is_over for task in tasks):
            with suppress(Missing):
                engine.remove_service(service_id)


def one_shots(engine: Engine, stack: str) -> dict[str, str]:
    """Return all the stack's one-shot services and jobs, as service id -> what each stands in for."""
    with docker_errors():
        services = engine.api.services(filters={"label": [f"{STACK_LABEL}={stack}", ONE_SHOT_LABEL]})
    return {str(service["ID"]): str(service["Spec"]["Labels"].get(ONE_SHOT_LABEL)) for service in services}


def open_files_limit(engine: Engine, image: str) -> int:
    """Return the highest number of open files that this host's engine allows, by asking in a container of `image`."""
    with docker_errors():
        container = engine.client.containers.run(
            image, ["-c", "ulimit -Hn"], entrypoint="sh", network_mode="none", log_config=READABLE_LOG, detach=True
        )
        try:
            container.wait(timeout=COMMAND_SECONDS)
            text = bytes(container.logs()).decode("utf-8", "replace").strip()
        finally:
            container.remove(v=True, force=True)  # this also removes the volume that the image declares
    return int(text) if text.isdecimal() else UNLIMITED
