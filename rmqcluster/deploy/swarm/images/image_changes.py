"""Which changes of an image the data in a volume would not survive, or nobody asked for. Pure."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import PurePosixPath

from rmqcluster.base.commands import BUILD, BUILD_UP, DOWN, UP, Command
from rmqcluster.cluster.core.versions import series
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, POSTGRES_ROLE, REDIS_ROLE, SERVICE_LABEL
from rmqcluster.deploy.swarm.images.names import ALPINE, BASE, SERIES, UBUNTU, UNNAMED_SERIES, VARIANT, variant

VARIABLES = {BROKER_ROLE: BASE, REDIS_ROLE: "REDIS_IMAGE", POSTGRES_ROLE: "POSTGRES_IMAGE"}
POSTGRES_HOME = "/var/lib/postgresql"
_OFFICIAL_BASE = re.compile(r"rabbitmq:[0-9.]+-management(?P<alpine>-alpine)?")
_VARIANT_BY_UID = {100: ALPINE, 999: UBUNTU}


@dataclass(frozen=True, slots=True)
class ImageFacts:
    """None is unknown, or does not apply to this kind of image."""

    rabbitmq_version: str | None = None
    uid: int | None = None  # of the user who owns the data
    is_standin: bool = False
    postgres_major: int | None = None
    data_directory: str | None = None  # PostgreSQL's
    volumes: tuple[
        str, ...
    ] = ()  # that it declares: Swarm deletes those that the service does not mount, with the task
    name: str | None = None  # as a person calls it; for the members' image, its base
    base_was_named: bool | None = None  # by RABBITMQ_BASE, when `make build` built it


@dataclass(frozen=True, slots=True)
class VolumeFacts:
    """Of a volume that is not empty. `databases`: PostgreSQL's directories in its container -> major version."""

    uid: int | None
    databases: Mapping[str, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ImageChange:
    """One service. `old` is the deployed image; `data` is what its volume is known to hold."""

    stack: str
    service: str
    role: str
    reference: str
    new: ImageFacts
    mounts: Mapping[str, str]  # what outlives a task: path in the container -> name of the volume, or path on the host
    old: ImageFacts | None = None
    data: VolumeFacts | None = None
    runs_without_volume: bool = False  # a restart deletes its data


def refusals(change: ImageChange, variables: Mapping[str, str]) -> list[str]:
    """The most important reason against it, if there is any."""
    of_postgres = (_data_outside, _other_database) if change.role == POSTGRES_ROLE else ()
    found = [rule(change) for rule in of_postgres]
    found += [_unasked_kind(change, variables), _unasked_series(change, variables), _other_owner(change, variables)]
    return [words for words in found if words][:1]


def unbuilt(image: ImageFacts, variables: Mapping[str, str]) -> list[str]:
    """Warnings if the members' image is not what `.env` asks `build` for."""
    return [*other_series(image.rabbitmq_version, variables), *_other_variant(image, variables)]


def other_series(version: str | None, variables: Mapping[str, str]) -> list[str]:
    """A warning if the members' image, with this RabbitMQ, is not of the series that `.env` names."""
    asked, found = variables.get(SERIES, "").strip(), series(version)
    if not asked or found is None or found == series(asked) or variables.get(BASE):
        return []
    advice = f"Type:  {BUILD}  (a stand-in, or an image that you built yourself, keeps its version)"
    return [f"{SERIES} is {asked}, but the members' image has RabbitMQ {version}. {advice}"]


def _other_variant(image: ImageFacts, variables: Mapping[str, str]) -> list[str]:
    asked, official = variant(variables), _OFFICIAL_BASE.fullmatch(image.name or "")
    if official is None or image.base_was_named is not False or variables.get(BASE):
        return []
    built = ALPINE if official["alpine"] else UBUNTU
    if built == asked:
        return []
    return [f".env asks for {asked}, but the members' image is on {built}. Set {VARIANT}={built}, or type:  {BUILD}"]


def mount_of(image: ImageFacts, mounts: Mapping[str, str]) -> str | None:
    """The path of the mount that keeps the image's data; None if that would be deleted with the task."""
    directory = PurePosixPath(image.data_directory or POSTGRES_HOME)
    above = [path for path in (*mounts, *image.volumes) if directory.is_relative_to(path)]
    nearest = max(above, key=len, default=None)
    return nearest if nearest in mounts else None


def _data_outside(change: ImageChange) -> str:
    new, words = change.new, []
    if change.runs_without_volume:
        words.append("postgres: it keeps its data outside its volume, and loses it with its next restart.")
    if new.data_directory and mount_of(new, change.mounts) is None:
        words.append(
            f"postgres: {new.name or 'the image'} keeps its data in {new.data_directory}, which Swarm deletes with "
            f"each task. Take PostgreSQL 18 or newer, or add this to the environment of postgres in compose.yml:  "
            f"PGDATA: {POSTGRES_HOME}/{new.postgres_major or 'kept'}/docker"
        )
    return "\n".join([*words, _dump_and_restore(change)] if change.runs_without_volume else words)


def _other_database(change: ImageChange) -> str:
    new, databases = change.new, change.data.databases if change.data else {}
    if not databases:
        return ""
    if new.postgres_major is None or new.data_directory is None:
        return (
            "postgres: the version or the PGDATA of the new image is unknown. Take one that follows the official image"
        )
    if databases.get(new.data_directory) == new.postgres_major:
        return ""
    same = [directory for directory, major in databases.items() if major == new.postgres_major]
    if same:
        return (
            f"postgres: its data is in {same[0]}, and the new image would start empty in {new.data_directory}. "
            f"Put the old POSTGRES_IMAGE back. {_dump_and_restore(change)}"
        )
    major = databases.get(new.data_directory) or max(databases.values())
    return (
        f"postgres: its volume holds data of PostgreSQL {major}, which PostgreSQL {new.postgres_major} cannot open. "
        f"To stay, set POSTGRES_IMAGE in .env to an image of {major}. {_dump_and_restore(change)}"
    )


def _unasked_kind(change: ImageChange, variables: Mapping[str, str]) -> str:
    old, new, variable = change.old, change.new, VARIABLES[change.role]
    if old is None or old.is_standin == new.is_standin or variables.get(variable) or new.base_was_named:
        return ""
    kinds = {True: "a stand-in from Debian packages", False: "an official image"}
    return (
        f"{_subject(change)}: {kinds[new.is_standin]} would replace {kinds[old.is_standin]}, and .env names neither. "
        f"Set {variable}={old.name or 'THE-OLD-IMAGE'} to stay, or {variable}={new.name or 'THE-NEW-IMAGE'} to change. "
        f"Then type:  {BUILD_UP}"
    )


def _unasked_series(change: ImageChange, variables: Mapping[str, str]) -> str:
    """A stand-in has whatever Debian has today, and a `.env` without a series never asked for another one."""
    if change.old is None or change.new.base_was_named is not False or variables.get(BASE):
        return ""
    old, new = series(change.old.rabbitmq_version), series(change.new.rabbitmq_version)
    if old is None or new is None or new in (old, series(variables.get(SERIES))):
        return ""
    asked = (
        f"asks for {variables[SERIES]}" if variables.get(SERIES) else f"names no series, which means {UNNAMED_SERIES}"
    )
    return (
        f"the members run RabbitMQ {change.old.rabbitmq_version}, the new image has {change.new.rabbitmq_version}, "
        f"and .env {asked}. Set {SERIES} to the series that you want, or {BASE} to its image. Then type:  {BUILD_UP}"
    )


def _other_owner(change: ImageChange, variables: Mapping[str, str]) -> str:
    owner, user = change.data.uid if change.data else None, change.new.uid
    if owner is None or user is None or owner == user:
        return ""
    stay = f"Set {VARIABLES[change.role]} to an image of the same variant as before (Alpine, Debian or stand-in)."
    if change.role == BROKER_ROLE and owner in _VARIANT_BY_UID and not (variables.get(BASE) or change.new.is_standin):
        stay = f"To stay, set {VARIANT}={_VARIANT_BY_UID[owner]} in .env and type {BUILD} again."
    words = f"{_subject(change)}: the data belongs to uid {owner}, and the new image runs as uid {user}. {stay}"
    if change.role == POSTGRES_ROLE:  # the variants also sort text differently, which would corrupt indexes
        return f"{words} {_dump_and_restore(change)}"
    return (
        f"{words} To change with an outage, type {DOWN} and then, for each of its volumes, on the host that has it:\n"
        f"  docker run --rm -u 0 --entrypoint chown -v VOLUME:/data {change.reference} -R {user} /data\n"
        f"and then {UP}"
    )


def _subject(change: ImageChange) -> str:
    """The same for all members, so that a reason is given once."""
    return "the members" if change.role == BROKER_ROLE else change.service


def _dump_and_restore(change: ImageChange) -> str:
    service = f"{change.stack}_{change.service}"
    volume = change.mounts.get(POSTGRES_HOME, f"{service}_data")
    inside = f"docker exec -i $(docker ps -qf label={SERVICE_LABEL}={service}) sh -c"
    return "\n".join(
        [
            "To move the data, on the host of postgres, while it runs with the old image (stop if a step fails):",
            f"  docker service scale {change.stack}_scheduler=0    # with TASKS=1; stop your own clients too",
            "  install -m 600 /dev/null postgres.sql && install -m 600 /dev/null postgres.tar    # for you alone",
            f"""  {inside} 'pg_dumpall -U "$POSTGRES_USER"' > postgres.sql""",
            f"  docker service rm {service}",
            f"  while docker ps -aqf volume={volume} | grep -q .; do sleep 1; done",
            f"  docker run --rm -u 0 --entrypoint tar -v {volume}:/old {change.reference} -cC /old . > postgres.tar",
            f"  docker volume rm {volume}    # postgres.tar is a copy of it",
            f"  {Command('up', 'TASKS=no')}    # with the new POSTGRES_IMAGE",
            f"""  {inside} 'psql -q -U "$POSTGRES_USER" postgres' < postgres.sql    # two "already exist" are fine""",
            f"  {UP}",
            "Both files hold all data and the passwords' hashes. Remove them once you have checked the database.",
        ]
    )
