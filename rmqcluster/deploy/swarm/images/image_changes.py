"""Decides whether the members, Redis or PostgreSQL may be given a new image. It does no I/O.

A change is refused if the data in the service's volume would not survive it. It is also refused if nobody asked for it,
and it switches to or from a stand-in, or to another series. `image_facts` collects the facts. Each private rule returns
its reason for refusing, or "".

A *series* is a RabbitMQ version such as 4.1, and a *variant* is the Alpine or Ubuntu build of the official image.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import PurePosixPath

from rmqcluster.base.commands import BUILD, BUILD_UP, DOWN, UP, Command
from rmqcluster.cluster.core.versions import series
from rmqcluster.deploy.rollout.named_version import BASE, SERIES
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, POSTGRES_ROLE, REDIS_ROLE, SERVICE_LABEL
from rmqcluster.deploy.swarm.images.names import ALPINE, UBUNTU, UNNAMED_SERIES, VARIANT, variant

# The variable of .env that chooses the image of each role.
VARIABLES = {BROKER_ROLE: BASE, REDIS_ROLE: "REDIS_IMAGE", POSTGRES_ROLE: "POSTGRES_IMAGE"}
POSTGRES_HOME = "/var/lib/postgresql"
_OFFICIAL_BASE = re.compile(r"rabbitmq:[0-9.]+-management(?P<alpine>-alpine)?")
_VARIANT_BY_UID = {100: ALPINE, 999: UBUNTU}  # by the uid of the user rabbitmq in the official images


@dataclass(frozen=True, slots=True)
class ImageFacts:
    """What is known about an image. None means unknown, or that the field does not apply to this kind of image."""

    rabbitmq_version: str | None = None
    uid: int | None = None  # of the user who owns the data
    is_standin: bool = False
    postgres_major: int | None = None
    data_directory: str | None = None  # PostgreSQL's PGDATA
    # The paths that the image declares as volumes. Unless the service mounts one, Swarm deletes it with the container.
    volumes: tuple[str, ...] = ()
    name: str | None = None  # its readable name; for the members' image, the name of its base image
    base_was_named: bool | None = None  # whether RABBITMQ_BASE named its base when `build` built it
    release: str | None = None  # of the rmqcluster in it


@dataclass(frozen=True, slots=True)
class VolumeFacts:
    """What a volume that is not empty holds.

    `uid` owns the data. `databases` maps each PostgreSQL data directory, as a path in the container, to its major
    version.
    """

    uid: int | None
    databases: Mapping[str, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ImageChange:
    """The change of one service's image from `old`, which is deployed, to `new`.

    `reference` is the new image as Swarm gets it, and `data` is what the service's volume is known to hold.
    """

    stack: str
    service: str
    role: str
    reference: str
    new: ImageFacts
    mounts: Mapping[str, str]  # the mounts that outlive a container: path in it -> volume name or host path
    old: ImageFacts | None = None
    data: VolumeFacts | None = None
    runs_without_volume: bool = False  # its data is outside any volume now, so a restart would delete it


def refusals(change: ImageChange, variables: Mapping[str, str]) -> list[str]:
    """Return a list with the most important reason against the change, or an empty list if there is none."""
    postgres_rules = (_data_outside, _other_database) if change.role == POSTGRES_ROLE else ()
    reasons = [rule(change) for rule in postgres_rules]
    reasons += [_unasked_kind(change, variables), _unasked_series(change, variables), _other_owner(change, variables)]
    return [reason for reason in reasons if reason][:1]


def unbuilt(image: ImageFacts, variables: Mapping[str, str]) -> list[str]:
    """Return warnings if the members' image has another series or variant than the current `.env` asks for."""
    return [*other_series(image.rabbitmq_version, variables), *_other_variant(image, variables)]


def other_series(version: str | None, variables: Mapping[str, str]) -> list[str]:
    """Return a warning if `version`, the RabbitMQ in the members' image, is not of the series that `.env` names."""
    wanted = variables.get(SERIES, "").strip()
    actual = series(version)
    if not wanted or actual is None or actual == series(wanted) or variables.get(BASE):
        return []
    advice = f"Type:  {BUILD}  (a stand-in, or an image that you built yourself, keeps its version)"
    return [f"{SERIES} is {wanted}, but the members' image has RabbitMQ {version}. {advice}"]


def _other_variant(image: ImageFacts, variables: Mapping[str, str]) -> list[str]:
    """Return a warning if the members' image is not of the variant that `.env` asks for."""
    wanted = variant(variables)
    official = _OFFICIAL_BASE.fullmatch(image.name or "")
    if official is None or image.base_was_named is not False or variables.get(BASE):
        return []
    actual = ALPINE if official["alpine"] else UBUNTU
    if actual == wanted:
        return []
    return [f".env asks for {wanted}, but the members' image is on {actual}. Set {VARIANT}={actual}, or type:  {BUILD}"]


def mount_of(image: ImageFacts, mounts: Mapping[str, str]) -> str | None:
    """Return the path of the mount that keeps PostgreSQL's data, or None if that data would go with the container."""
    directory = PurePosixPath(image.data_directory or POSTGRES_HOME)
    enclosing = [path for path in (*mounts, *image.volumes) if directory.is_relative_to(path)]
    nearest = max(enclosing, key=len, default=None)
    return nearest if nearest in mounts else None


def _data_outside(change: ImageChange) -> str:
    """Refuse if PostgreSQL keeps its data outside its volume, either now or with the new image."""
    new = change.new
    reasons = []
    if change.runs_without_volume:
        reasons.append("postgres: it keeps its data outside its volume, and loses it with its next restart.")
    if new.data_directory and mount_of(new, change.mounts) is None:
        reasons.append(
            f"postgres: {new.name or 'the image'} keeps its data in {new.data_directory}, which Swarm deletes with "
            f"each task. Take PostgreSQL 18 or newer, or add this to the environment of postgres in compose.yml:  "
            f"PGDATA: {POSTGRES_HOME}/{new.postgres_major or 'kept'}/docker"
        )
    return "\n".join([*reasons, _dump_and_restore(change)] if change.runs_without_volume else reasons)


def _other_database(change: ImageChange) -> str:
    """Refuse if the new PostgreSQL might not open the existing data: it has another major version or directory."""
    new = change.new
    databases = change.data.databases if change.data else {}
    if not databases:
        return ""
    if new.postgres_major is None or new.data_directory is None:
        return (
            "postgres: the version or the PGDATA of the new image is unknown. Take one that follows the official image"
        )
    if databases.get(new.data_directory) == new.postgres_major:
        return ""
    matching = [directory for directory, major in databases.items() if major == new.postgres_major]
    if matching:
        return (
            f"postgres: its data is in {matching[0]}, and the new image would start empty in {new.data_directory}. "
            f"Put the old POSTGRES_IMAGE back. {_dump_and_restore(change)}"
        )
    major = databases.get(new.data_directory) or max(databases.values())
    return (
        f"postgres: its volume holds data of PostgreSQL {major}, which PostgreSQL {new.postgres_major} cannot open. "
        f"To stay, set POSTGRES_IMAGE in .env to an image of {major}. {_dump_and_restore(change)}"
    )


def _unasked_kind(change: ImageChange, variables: Mapping[str, str]) -> str:
    """Refuse a switch between a stand-in and an official image, unless the operator has named the image."""
    old = change.old
    new = change.new
    variable = VARIABLES[change.role]
    if old is None or old.is_standin == new.is_standin or variables.get(variable) or new.base_was_named:
        return ""
    kinds = {True: "a stand-in from Debian packages", False: "an official image"}
    return (
        f"{_subject(change)}: {kinds[new.is_standin]} would replace {kinds[old.is_standin]}, and .env names neither. "
        f"Set {variable}={old.name or 'THE-OLD-IMAGE'} to stay, or {variable}={new.name or 'THE-NEW-IMAGE'} to change. "
        f"Then type:  {BUILD_UP}"
    )


def _unasked_series(change: ImageChange, variables: Mapping[str, str]) -> str:
    """Refuse a move to another RabbitMQ series that `.env` does not ask for.

    That can happen by accident: a stand-in has whichever version Debian has today, and a `.env` without a series has
    never asked for a different one.
    """
    if change.old is None or change.new.base_was_named is not False or variables.get(BASE):
        return ""
    old_series = series(change.old.rabbitmq_version)
    new_series = series(change.new.rabbitmq_version)
    if old_series is None or new_series is None or new_series in (old_series, series(variables.get(SERIES))):
        return ""
    request = (
        f"asks for {variables[SERIES]}" if variables.get(SERIES) else f"names no series, which means {UNNAMED_SERIES}"
    )
    return (
        f"the members run RabbitMQ {change.old.rabbitmq_version}, the new image has {change.new.rabbitmq_version}, "
        f"and .env {request}. Set {SERIES} to the series that you want, or {BASE} to its image. Then type:  {BUILD_UP}"
    )


def _other_owner(change: ImageChange, variables: Mapping[str, str]) -> str:
    """Refuse if the new image runs as another user than the one who owns the data."""
    owner = change.data.uid if change.data else None
    user = change.new.uid
    if owner is None or user is None or owner == user:
        return ""
    advice = f"Set {VARIABLES[change.role]} to an image of the same variant as before (Alpine, Debian or stand-in)."
    if change.role == BROKER_ROLE and owner in _VARIANT_BY_UID and not (variables.get(BASE) or change.new.is_standin):
        advice = f"To stay, set {VARIANT}={_VARIANT_BY_UID[owner]} in .env and type {BUILD} again."
    reason = f"{_subject(change)}: the data belongs to uid {owner}, and the new image runs as uid {user}. {advice}"
    # A chown is not enough here: the variants also sort text differently, which would corrupt indexes.
    if change.role == POSTGRES_ROLE:
        return f"{reason} {_dump_and_restore(change)}"
    return (
        f"{reason} To change with an outage, type {DOWN} and then, for each of its volumes, on the host that has it:\n"
        f"  docker run --rm -u 0 --entrypoint chown -v VOLUME:/data {change.reference} -R {user} /data\n"
        f"and then {UP}"
    )


def _subject(change: ImageChange) -> str:
    """Name the service in a message. All members get the same name, so that their common reason is shown once."""
    return "the members" if change.role == BROKER_ROLE else change.service


def _dump_and_restore(change: ImageChange) -> str:
    """Return the instructions for moving PostgreSQL's data to the new image, by a dump and a restore."""
    service = f"{change.stack}_{change.service}"
    volume = change.mounts.get(POSTGRES_HOME, f"{service}_data")
    run_in = f"docker exec -i $(docker ps -qf label={SERVICE_LABEL}={service}) sh -c"
    return "\n".join(
        [
            "To move the data, on the host of postgres, while it runs with the old image (stop if a step fails):",
            f"  docker service scale {change.stack}_scheduler=0    # with TASKS=1; stop your own clients too",
            "  install -m 600 /dev/null postgres.sql && install -m 600 /dev/null postgres.tar    # for you alone",
            f"""  {run_in} 'pg_dumpall -U "$POSTGRES_USER"' > postgres.sql""",
            f"  docker service rm {service}",
            f"  while docker ps -aqf volume={volume} | grep -q .; do sleep 1; done",
            f"  docker run --rm -u 0 --entrypoint tar -v {volume}:/old {change.reference} -cC /old . > postgres.tar",
            f"  docker volume rm {volume}    # postgres.tar is a copy of it",
            f"  {Command('up', 'TASKS=no')}    # with the new POSTGRES_IMAGE",
            f"""  {run_in} 'psql -q -U "$POSTGRES_USER" postgres' < postgres.sql    # two "already exist" are fine""",
            f"  {UP}",
            "Both files hold all data and the passwords' hashes. Remove them once you have checked the database.",
        ]
    )
