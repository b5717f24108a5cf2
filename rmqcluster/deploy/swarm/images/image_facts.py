"""Inspects images and volumes, to find out whether a new image can take over the stack's data.

The facts come from short-lived containers on this host, and `image_changes` judges them. A manager may lack the image
that a service runs, so each service also carries the facts about its image in a label.

Where a function takes both `name` and `stack`, they are the stack's name and its normalised file.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, fields, replace
from pathlib import PurePosixPath
from typing import Any
from weakref import WeakKeyDictionary

from docker.errors import APIError
from docker.types import Mount

from rmqcluster.base.strict_json import parse_json
from rmqcluster.broker.node import move_mark
from rmqcluster.deploy.releases import Releases
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.compose.stack_file import Stack
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.client import Engine, docker_errors
from rmqcluster.deploy.swarm.facts import (
    BROKER_ROLE,
    MEMBERS,
    POSTGRES_ROLE,
    REDIS_ROLE,
    EngineUnavailable,
    Missing,
    Service,
    SwarmTask,
)
from rmqcluster.deploy.swarm.images import image_changes
from rmqcluster.deploy.swarm.images.image_changes import VARIABLES, ImageChange, VolumeFacts
from rmqcluster.deploy.swarm.images.image_changes import ImageFacts as ImageFacts
from rmqcluster.deploy.swarm.project import preflight
from rmqcluster.deploy.swarm.project.wanted import Project

FACTS_LABEL = "rmqcluster.image-facts"  # on services
VERSION_LABEL = "rmqcluster.rabbitmq-version"  # on services
STANDIN_LABEL = "rmqcluster.made-from"  # set by scripts/images.sh; images built on a stand-in inherit it
BASE_LABEL = "rmqcluster.base"  # set by the Dockerfile
NAMED_LABEL = "rmqcluster.base-was-named"  # set by the Dockerfile
# Where each role mounts the volume with its data.
DATA = {BROKER_ROLE: "/var/lib/rabbitmq", REDIS_ROLE: "/data", POSTGRES_ROLE: image_changes.POSTGRES_HOME}
_PRINT_RELEASE = "import rmqcluster; print(rmqcluster.__version__)"  # works in the image of any release
# The following scripts are run by `_probe`, and print lines of the form name=value.
_IN_IMAGE = f"""
echo "uid=$(id -u rabbitmq || id -u postgres || id -u redis)"
echo "postgres=$(postgres --version | cut -d ' ' -f 3 | grep -o '^[0-9]*')"
echo "rabbitmq=$(python3 -c 'import os; from rmqcluster.broker.version import find_scripts
print(find_scripts(os.environ).version or "")')"
echo "release=$(python3 -c '{_PRINT_RELEASE}')"
"""
# What an interrupted first start leaves behind is not a database. image/postgres-start.sh skips the same
# directories. Nor is a copy that a move has marked, which belongs to root until it is complete.
_IN_VOLUME = f"""
cd /volume && [ -n "$(ls -A)" ] && [ ! -e {move_mark.FILE_NAME} ] || exit 0
echo "uid=$(stat -c %u .)"
for one in . ./* ./*/*; do
  case $one in *.rmqcluster-first-start | *.new) continue ;; esac
  if [ -d "$one/global" ] && [ -s "$one/PG_VERSION" ]; then echo "$one=$(cat "$one/PG_VERSION")"; fi
done
"""
_LAST_VERSION = """
cd /volume && [ -n "$(ls -A)" ] || { echo version=; exit; }
sed -n 's/^ "version": "\\([0-9][^"]*\\)".*/version=\\1/p' mnesia/rmqcluster/*/marker.json 2>/dev/null || true
"""
# The output of _IN_IMAGE is cached for each engine, by image id.
_probed: WeakKeyDictionary[Engine, dict[str, dict[str, str]]] = WeakKeyDictionary()


def inspect(engine: Engine, reference: str) -> ImageFacts | None:
    """Return the facts about an image, or None if this host does not have it.

    The first call for an image briefly runs a container of it.
    """
    try:
        with docker_errors():
            details = engine.api.inspect_image(reference)
    except Missing:
        return None
    config = details.get("Config") or {}
    cache = _probed.setdefault(engine, {})
    image_labels = config.get("Labels") or {}
    environment = _pairs(config.get("Env"))
    if details["Id"] not in cache:
        cache[details["Id"]] = _probe(engine, details["Id"], _IN_IMAGE)
    probe_output = cache[details["Id"]]
    return ImageFacts(
        rabbitmq_version=probe_output.get("rabbitmq") or environment.get("RABBITMQ_VERSION"),
        uid=_number(probe_output.get("uid")),
        is_standin=STANDIN_LABEL in image_labels,
        postgres_major=_number(probe_output.get("postgres") or environment.get("PG_MAJOR")),
        data_directory=environment.get("PGDATA"),
        volumes=tuple(sorted(config.get("Volumes") or ())),
        name=image_labels.get(BASE_LABEL)
        if probe_output.get("rabbitmq")
        else next(iter(details.get("RepoTags") or ()), None),
        base_was_named={"yes": True, "no": False}.get(image_labels.get(NAMED_LABEL, "")),
        release=probe_output.get("release") or None,
    )


def labels(facts: ImageFacts, reference: str) -> dict[str, str]:
    """Return the labels in which a service records the facts about its image.

    They include the image's reference, because `docker service update --image` keeps a service's labels, which then
    describe the wrong image.
    """
    version = {VERSION_LABEL: facts.rabbitmq_version} if facts.rabbitmq_version else {}
    return {FACTS_LABEL: json.dumps({**asdict(facts), "image": reference}, sort_keys=True), **version}


def service_labels(engine: Engine, stack: Stack) -> dict[str, dict[str, str]]:
    """Return the labels to add to the members, Redis and PostgreSQL, by service."""
    inspected = {
        name: (inspect(engine, service["image"]), service["image"]) for name, service in _with_data(stack).items()
    }
    return {name: labels(facts, reference) for name, (facts, reference) in inspected.items() if facts}


def deployed(engine: Engine, stack: str, service: Service) -> ImageFacts | None:
    """Return the facts about the image that a service has now, or None if they cannot be found out on this host."""
    if stored := _facts_in_label(service):
        return stored
    if "sha256:" in service.image:
        return inspect(engine, service.image)
    # The service has only a tag, which may name another image by now. So ask its container.
    container = containers.local(engine, stack, service.name)
    if container is None:
        return None
    with docker_errors():
        image = str(engine.api.inspect_container(container)["Image"])
    return inspect(engine, image)


def running_releases(engine: Engine, stack: str) -> Releases:
    """Return the release of rmqcluster in each member's running container. Raises EngineUnavailable."""
    members = [service for name, service in sorted(engine.services(stack).items()) if name in MEMBERS]
    running = [(member, task) for member in members for task in engine.tasks(member.id) if task.state == "running"]
    if not running:
        return {}
    own_node = engine.my_node()
    by_image: dict[str, str | None] = {}
    for member, task in sorted(running, key=lambda pair: pair[1].node_id != own_node):  # this host answers fastest
        by_image[task.image] = by_image.get(task.image) or _release_of(engine, stack, member, task)
    return {member.name: by_image[task.image] for member, task in running}


def _release_of(engine: Engine, stack: str, service: Service, task: SwarmTask) -> str | None:
    """Return the release in a task's image: from its service's label, or else by asking on this host or on its own."""
    recorded = _facts_in_label(service) if task.image == service.image else None
    if recorded and recorded.release:
        return recorded.release
    argv = ["python3", "-c", _PRINT_RELEASE]
    with suppress(EngineUnavailable):
        if task.node_id == engine.my_node():
            return containers.run(engine, task.container, argv).out.strip() or None
        # A tag may name another image by now, and a host that is down would only be waited for.
        if "sha256:" in task.image and any(node.id == task.node_id and node.is_ready for node in engine.nodes()):
            return containers.last_line_of_job(engine, stack, task.image, argv, task.node_id, {}) or None
    return None


def member_volume(name: str, stack: Stack, member: str) -> str | None:
    """Return where a member keeps its data: a volume's name in Docker, a path on the host, or None without a mount."""
    return _mounts(name, stack, stack["services"][member]).get(DATA[BROKER_ROLE])


def last_version(engine: Engine, name: str, stack: Stack, member: str) -> str | None:
    """Return the version of the RabbitMQ that last booted on a member's volume.

    Returns "" for a blank or missing volume, and None if the version cannot be found out on this host.
    """
    wanted = stack["services"][member]
    volume = member_volume(name, stack, member)
    if volume is None or volume.startswith("/") or not _may_run_here(engine, wanted):
        return None
    mount = _read_only(engine, volume)
    return _probe(engine, wanted["image"], _LAST_VERSION, [mount]).get("version") if mount else ""


def refusals(engine: Engine, project: Project, stack: Stack, services: Mapping[str, Service]) -> list[str]:
    """Return the reasons not to deploy the stack's images, each with its fix.

    `project` has the variables as the operator set them, before images are replaced by their digests.
    """
    changes = [
        change
        for name, wanted in _with_data(stack).items()
        if (change := _observe(engine, project.stack, stack, name, wanted, services.get(name)))
    ]
    reasons = [reason for change in changes for reason in image_changes.refusals(change, project.variables)]
    # A new image for a running service is also refused if nothing is known about its role's data. Redis is
    # exempt: it may start blank.
    covered_roles = {change.role for change in changes if change.old or change.data} | {REDIS_ROLE}
    for change in changes:
        service = services.get(change.service)
        if (
            service
            and change.role not in covered_roles
            and service.image != change.reference
            and _runs(engine, service)
        ):
            covered_roles.add(change.role)
            reasons.append(
                f"{change.service}: this host does not have its present image, so it is unknown whether the new one "
                f"can take over its data. Run this on its host, or pull or load {service.image} here"
            )
    return list(dict.fromkeys(reasons))


def _observe(
    engine: Engine, name: str, stack: Stack, service_name: str, wanted: Mapping[str, Any], service: Service | None
) -> ImageChange | None:
    """Collect what is known about the change of one service's image, or return None if the new image is missing."""
    image = inspect(engine, wanted["image"])
    if image is None:  # the check of the prerequisites reports a missing image
        return None
    role = stack_file.role(wanted)
    mounts = _mounts(name, stack, wanted)
    new = _as_run(image, wanted.get("user"), wanted.get("environment") or {})
    change = ImageChange(name, service_name, role, wanted["image"], new, mounts)
    old = deployed(engine, name, service) if service else None
    # Only a running image says something about the volume. One that fails may be the very mistake that is being
    # undone.
    if service and old and _runs(engine, service):
        return _of_running(change, old, parse_json(service.template)[0]["ContainerSpec"])
    volume = mounts.get(DATA[role])
    if volume is None or not _may_run_here(engine, wanted):
        return replace(change, old=old)
    return replace(change, old=old, data=_volume(engine, volume, DATA[role], wanted["image"]))


def _of_running(change: ImageChange, image: ImageFacts, container: Mapping[str, Any]) -> ImageChange:
    """Complete a change with what the running container implies about the data in its volume."""
    old = _as_run(image, container.get("User"), _pairs(container.get("Env")))
    lasting_mounts = {
        mount["Target"]: mount["Source"] for mount in container.get("Mounts") or () if mount.get("Source")
    }
    if change.role != POSTGRES_ROLE or old.data_directory is None or old.postgres_major is None:
        return replace(change, old=old, data=VolumeFacts(old.uid))
    data = VolumeFacts(old.uid, {old.data_directory: old.postgres_major})
    return replace(change, old=old, data=data, runs_without_volume=image_changes.mount_of(old, lasting_mounts) is None)


def _as_run(image: ImageFacts, user: object, environment: Mapping[str, str]) -> ImageFacts:
    """Return the image's facts with the service's own user and PGDATA applied, where it sets them."""
    uid = _number(str(user).partition(":")[0])
    directory = environment.get("PGDATA") or image.data_directory
    return replace(
        image, uid=image.uid if uid is None else uid, data_directory=directory and str(PurePosixPath(directory))
    )


def _facts_in_label(service: Service) -> ImageFacts | None:
    """Return the facts in the service's label, or None if they are missing, unreadable or about another image."""
    try:
        record = parse_json(service.labels.get(FACTS_LABEL, ""))
    except ValueError:
        return None
    if not isinstance(record, dict) or record.get("image") != service.image:
        return None
    values = {field.name: record[field.name] for field in fields(ImageFacts) if field.name in record}
    return ImageFacts(**{**values, "volumes": tuple(record.get("volumes") or ())})


def _volume(engine: Engine, volume: str, target: str, image: str) -> VolumeFacts | None:
    """Look into a volume that the service mounts at `target`. Return None if it is empty, or not on this host."""
    mount = _read_only(engine, volume)
    probe_output = _probe(engine, image, _IN_VOLUME, [mount]) if mount else {}
    if "uid" not in probe_output:
        return None
    uid = _number(probe_output.pop("uid"))
    majors = {
        str(PurePosixPath(target, relative_path)): _number(text.partition(".")[0])
        for relative_path, text in probe_output.items()
    }
    return VolumeFacts(uid, {directory: major for directory, major in majors.items() if major})


def _read_only(engine: Engine, volume: str) -> Mount | None:
    """Return a read-only mount of the volume, or None if this host does not have it: mounting would create it."""
    try:
        with docker_errors():
            engine.api.inspect_volume(volume)
    except Missing:
        return None
    return Mount("/volume", volume, read_only=True, no_copy=True)


def _probe(engine: Engine, image: str, script: str, mounts: Sequence[Mount] = ()) -> dict[str, str]:
    """Run a script in a container without a network, and return the `name=value` lines that it prints.

    The result is empty if the image has no shell.
    """
    with docker_errors():
        container = engine.client.containers.create(
            image,
            ["-c", script],
            entrypoint="sh",
            user="0",
            mounts=list(mounts),
            network_mode="none",
            healthcheck={"test": ["NONE"]},
            log_config=containers.READABLE_LOG,
        )
        try:
            container.start()
            container.wait(timeout=containers.COMMAND_SECONDS)
            return _pairs(bytes(container.logs(stderr=False)).decode("utf-8", "replace").splitlines())
        except APIError as error:
            if "executable file not found" not in str(error.explanation):
                raise
            return {}
        finally:
            container.remove(v=True, force=True)  # this also removes the anonymous volumes that the image declares


def _runs(engine: Engine, service: Service) -> bool:
    return any(task.runs for task in engine.tasks(service.id))


def _may_run_here(engine: Engine, wanted: Mapping[str, Any]) -> bool:
    """Tell whether the service's placement allows this host.

    If it does not, a volume on this host was left by an earlier placement, and is not the service's.
    """
    constraints = (wanted["deploy"].get("placement") or {}).get("constraints") or ()
    own_node = engine.my_node()
    return any(preflight.fulfils(node, constraints) for node in engine.nodes() if node.id == own_node)


def _with_data(stack: Stack) -> dict[str, Any]:
    """Return the services that keep data in a volume: the members, Redis and PostgreSQL."""
    return {name: service for name, service in stack["services"].items() if stack_file.role(service) in VARIABLES}


def _mounts(name: str, stack: Stack, service: Mapping[str, Any]) -> dict[str, str]:
    """Return a service's lasting mounts, as path in the container -> volume's name in Docker, or path on the host."""
    mounts = {}
    for mount in service.get("volumes") or ():
        if source := mount.get("source"):
            declared = (stack.get("volumes") or {}).get(source) or {}
            default_name = source if declared.get("external") or mount["type"] == "bind" else f"{name}_{source}"
            mounts[str(PurePosixPath(mount["target"]))] = declared.get("name") or default_name
    return mounts


def _pairs(lines: Iterable[str] | None) -> dict[str, str]:
    """Parse lines of the form `name=value` into a mapping."""
    return {name: value for name, _, value in (line.partition("=") for line in lines or ())}


def _number(text: str | None) -> int | None:
    return int(text) if text and text.isdecimal() else None
