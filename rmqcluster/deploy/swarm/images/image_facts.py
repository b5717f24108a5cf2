"""What is in an image, and whether the stack's volumes can be handed to it.

A manager may lack the image that a service runs, so each service carries the facts of its image in a label.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, fields, replace
from pathlib import PurePosixPath
from typing import Any
from weakref import WeakKeyDictionary

from docker.errors import APIError
from docker.types import Mount

from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.compose.stack_file import Stack
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.client import Engine, docker_errors
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, POSTGRES_ROLE, REDIS_ROLE, Missing, Service
from rmqcluster.deploy.swarm.images import image_changes
from rmqcluster.deploy.swarm.images.image_changes import VARIABLES, ImageChange, VolumeFacts
from rmqcluster.deploy.swarm.images.image_changes import ImageFacts as ImageFacts
from rmqcluster.deploy.swarm.project import preflight
from rmqcluster.deploy.swarm.project.wanted import Project

FACTS_LABEL, VERSION_LABEL = "rmqcluster.image-facts", "rmqcluster.rabbitmq-version"  # on services
STANDIN_LABEL = "rmqcluster.made-from"  # by scripts/images.sh; images built on a stand-in inherit it
BASE_LABEL, NAMED_LABEL = "rmqcluster.base", "rmqcluster.base-was-named"  # by the Dockerfile
DATA = {BROKER_ROLE: "/var/lib/rabbitmq", REDIS_ROLE: "/data", POSTGRES_ROLE: image_changes.POSTGRES_HOME}
_IN_IMAGE = """
echo "uid=$(id -u rabbitmq || id -u postgres || id -u redis)"
echo "postgres=$(postgres --version | cut -d ' ' -f 3 | grep -o '^[0-9]*')"
echo "rabbitmq=$(python3 -c 'import os; from rmqcluster.broker.version import find_scripts
print(find_scripts(os.environ).version or "")')"
"""
# Interrupted first starts are no databases; image/postgres-start.sh skips the same directories.
_IN_VOLUME = """
cd /volume && [ -n "$(ls -A)" ] || exit 0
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
_probed: WeakKeyDictionary[Engine, dict[str, dict[str, str]]] = WeakKeyDictionary()  # by image id


def inspect(engine: Engine, reference: str) -> ImageFacts | None:
    """None if this host does not have it. The first call for an image runs a short container of it."""
    try:
        with docker_errors():
            found = engine.api.inspect_image(reference)
    except Missing:
        return None
    config, known = found.get("Config") or {}, _probed.setdefault(engine, {})
    marks, environment = config.get("Labels") or {}, _pairs(config.get("Env"))
    if found["Id"] not in known:
        known[found["Id"]] = _probe(engine, found["Id"], _IN_IMAGE)
    said = known[found["Id"]]
    return ImageFacts(
        rabbitmq_version=said.get("rabbitmq") or environment.get("RABBITMQ_VERSION"),
        uid=_number(said.get("uid")),
        is_standin=STANDIN_LABEL in marks,
        postgres_major=_number(said.get("postgres") or environment.get("PG_MAJOR")),
        data_directory=environment.get("PGDATA"),
        volumes=tuple(sorted(config.get("Volumes") or ())),
        name=marks.get(BASE_LABEL) if said.get("rabbitmq") else next(iter(found.get("RepoTags") or ()), None),
        base_was_named={"yes": True, "no": False}.get(marks.get(NAMED_LABEL, "")),
    )


def labels(facts: ImageFacts, reference: str) -> dict[str, str]:
    """They name the image, because `docker service update --image` keeps a service's labels."""
    version = {VERSION_LABEL: facts.rabbitmq_version} if facts.rabbitmq_version else {}
    return {FACTS_LABEL: json.dumps({**asdict(facts), "image": reference}, sort_keys=True), **version}


def service_labels(engine: Engine, stack: Stack) -> dict[str, dict[str, str]]:
    """What to add to `deploy.labels` of the members, Redis and PostgreSQL."""
    found = {name: (inspect(engine, one["image"]), one["image"]) for name, one in _with_data(stack).items()}
    return {name: labels(facts, reference) for name, (facts, reference) in found.items() if facts}


def deployed(engine: Engine, stack: str, service: Service) -> ImageFacts | None:
    """Of the image that a service has now; None if that is unknown on this host."""
    if stored := _stored(service):
        return stored
    if "sha256:" in service.image:
        return inspect(engine, service.image)
    container = containers.local(engine, stack, service.name)  # a tag may name another image by now
    if container is None:
        return None
    with docker_errors():
        image = str(engine.api.inspect_container(container)["Image"])
    return inspect(engine, image)


def member_volume(name: str, stack: Stack, member: str) -> str | None:
    """Where a member keeps its data: a volume's name in Docker, or a path on the host."""
    return _mounts(name, stack, stack["services"][member]).get(DATA[BROKER_ROLE])


def last_version(engine: Engine, name: str, stack: Stack, member: str) -> str | None:
    """Of the RabbitMQ that last booted on a member's volume; "" for a blank one, None if it is unknown on this host."""
    wanted = stack["services"][member]
    volume = member_volume(name, stack, member)
    if volume is None or volume.startswith("/") or not _may_run_here(engine, wanted):
        return None
    mount = _read_only(engine, volume)
    return _probe(engine, wanted["image"], _LAST_VERSION, [mount]).get("version") if mount else ""


def refusals(engine: Engine, project: Project, stack: Stack, services: Mapping[str, Service]) -> list[str]:
    """Reasons not to deploy these images, each with its fix.

    `project` has the variables as the operator set them, before images are replaced by their digests.
    """
    changes = [
        change
        for name, wanted in _with_data(stack).items()
        if (change := _observe(engine, project.stack, stack, name, wanted, services.get(name)))
    ]
    found = [words for change in changes for words in image_changes.refusals(change, project.variables)]
    known = {change.role for change in changes if change.old or change.data} | {REDIS_ROLE}  # it may start blank
    for change in changes:
        service = services.get(change.service)
        if service and change.role not in known and service.image != change.reference and _runs(engine, service):
            known.add(change.role)
            found.append(
                f"{change.service}: this host does not have its present image, so it is unknown whether the new one "
                f"can take over its data. Run this on its host, or pull or load {service.image} here"
            )
    return list(dict.fromkeys(found))


def _observe(
    engine: Engine, name: str, stack: Stack, key: str, wanted: Mapping[str, Any], service: Service | None
) -> ImageChange | None:
    image = inspect(engine, wanted["image"])
    if image is None:  # a missing prerequisite, and reported as one
        return None
    role, mounts = stack_file.role(wanted), _mounts(name, stack, wanted)
    new = _as_run(image, wanted.get("user"), wanted.get("environment") or {})
    change = ImageChange(name, key, role, wanted["image"], new, mounts)
    old = deployed(engine, name, service) if service else None
    # Only an image that runs says something about the volume: one that fails may be the mistake that is being undone.
    if service and old and _runs(engine, service):
        return _of_running(change, old, parse_json(service.template)[0]["ContainerSpec"])
    volume = mounts.get(DATA[role])
    if volume is None or not _may_run_here(engine, wanted):
        return replace(change, old=old)
    return replace(change, old=old, data=_volume(engine, volume, DATA[role], wanted["image"]))


def _of_running(change: ImageChange, image: ImageFacts, container: Mapping[str, Any]) -> ImageChange:
    old = _as_run(image, container.get("User"), _pairs(container.get("Env")))
    kept = {one["Target"]: one["Source"] for one in container.get("Mounts") or () if one.get("Source")}
    if change.role != POSTGRES_ROLE or old.data_directory is None or old.postgres_major is None:
        return replace(change, old=old, data=VolumeFacts(old.uid))
    data = VolumeFacts(old.uid, {old.data_directory: old.postgres_major})
    return replace(change, old=old, data=data, runs_without_volume=image_changes.mount_of(old, kept) is None)


def _as_run(image: ImageFacts, user: object, environment: Mapping[str, str]) -> ImageFacts:
    """With what the service overrides."""
    uid = _number(str(user).partition(":")[0])
    directory = environment.get("PGDATA") or image.data_directory
    return replace(
        image, uid=image.uid if uid is None else uid, data_directory=directory and str(PurePosixPath(directory))
    )


def _stored(service: Service) -> ImageFacts | None:
    try:
        found = parse_json(service.labels.get(FACTS_LABEL, ""))
    except ValueError:
        return None
    if not isinstance(found, dict) or found.get("image") != service.image:
        return None
    known = {one.name: found[one.name] for one in fields(ImageFacts) if one.name in found}
    return ImageFacts(**{**known, "volumes": tuple(found.get("volumes") or ())})


def _volume(engine: Engine, volume: str, target: str, image: str) -> VolumeFacts | None:
    """None if this host has no such volume, or an empty one."""
    mount = _read_only(engine, volume)
    said = _probe(engine, image, _IN_VOLUME, [mount]) if mount else {}
    if "uid" not in said:
        return None
    uid = _number(said.pop("uid"))
    majors = {str(PurePosixPath(target, below)): _number(text.partition(".")[0]) for below, text in said.items()}
    return VolumeFacts(uid, {directory: major for directory, major in majors.items() if major})


def _read_only(engine: Engine, volume: str) -> Mount | None:
    """None if this host has no such volume: mounting it would create it."""
    try:
        with docker_errors():
            engine.api.inspect_volume(volume)
    except Missing:
        return None
    return Mount("/volume", volume, read_only=True, no_copy=True)


def _probe(engine: Engine, image: str, script: str, mounts: Sequence[Mount] = ()) -> dict[str, str]:
    """The `name=value` lines that a script prints in a container without a network; none if the image has no shell."""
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
            container.remove(v=True, force=True)  # with the anonymous volumes that the image declares


def _runs(engine: Engine, service: Service) -> bool:
    return any(task.runs for task in engine.tasks(service.id))


def _may_run_here(engine: Engine, wanted: Mapping[str, Any]) -> bool:
    """A volume that an earlier placement left here is not the service's."""
    constraints, me = (wanted["deploy"].get("placement") or {}).get("constraints") or (), engine.my_node()
    return any(preflight.fulfils(node, constraints) for node in engine.nodes() if node.id == me)


def _with_data(stack: Stack) -> dict[str, Any]:
    return {name: one for name, one in stack["services"].items() if stack_file.role(one) in VARIABLES}


def _mounts(name: str, stack: Stack, service: Mapping[str, Any]) -> dict[str, str]:
    """Path in the container -> the volume's name in Docker, or a path on the host."""
    found = {}
    for one in service.get("volumes") or ():
        if source := one.get("source"):
            declared = (stack.get("volumes") or {}).get(source) or {}
            usual = source if declared.get("external") or one["type"] == "bind" else f"{name}_{source}"
            found[str(PurePosixPath(one["target"]))] = declared.get("name") or usual
    return found


def _pairs(lines: Iterable[str] | None) -> dict[str, str]:
    return {name: value for name, _, value in (line.partition("=") for line in lines or ())}


def _number(text: str | None) -> int | None:
    return int(text) if text and text.isdecimal() else None
