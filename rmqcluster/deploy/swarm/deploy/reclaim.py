"""Handles a new `.env` on old volumes, as after the original file was lost.

`up` detects that and refuses. If the operator then asks to *reclaim* the volumes, the two are made to fit:

- The Erlang cookie is copied from the volumes into `.env`. All that it has signed stays valid, and no member's volume
  is written to.
- PostgreSQL keeps only a hash of its password, so it is given the new one.
- RabbitMQ and Redis take their new passwords when they start.
"""

import shlex
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain

from rmqcluster.base.commands import RECLAIM, UP, Command, Here, shell_word
from rmqcluster.base.config.keyring import COOKIE_FILE, KEYRING_FILE
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.rollout.model import COOKIE, SIZES
from rmqcluster.deploy.swarm import host_job
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.deploy.inside import POSTGRES
from rmqcluster.deploy.swarm.deploy.up import Prepared
from rmqcluster.deploy.swarm.engine import containers, volume_files
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import BROKERS, MEMBERS, EngineUnavailable, Node
from rmqcluster.deploy.swarm.images import image_facts
from rmqcluster.deploy.swarm.project import preflight
from rmqcluster.errors import CommandFailed, ConfigurationError

BESIDE_IT = "For a second cluster, give STACK and NETWORK other names in this .env (docs/swarm.md#choose-the-parts)."
# This needs no old password, because PostgreSQL trusts its own Unix socket. Its container has the new one as a
# secret.
_SET_PASSWORD = (
    'new=$(cat "$POSTGRES_PASSWORD_FILE"); printf "%s\\n%s\\n" "$new" "$new" | '  # noqa: S105 - a script
    'psql -w -U "$POSTGRES_USER" -d "$POSTGRES_DB" -qc "\\password"'
)


@dataclass(frozen=True, slots=True)
class MemberVolume:
    """What was found in one member's volume on one host."""

    place: str  # the volume and its host, for messages
    cookies: tuple[Secret, ...] = ()  # its own cookie, then those of an unfinished rotation
    trouble: str = ""  # why the volume could not be read
    member: str = ""
    read_marker: Callable[[], bytes] = bytes  # reads on demand, because each call starts a job on the host


def member_volumes(engine: Engine, prepared: Prepared) -> Iterator[MemberVolume]:
    """Yield the members' volumes that have a cookie or cannot be read, beginning with those on this host.

    Each volume is looked for on every host where its member may run.
    """
    stack = prepared.project.stack
    for node in nearest_first(engine):
        for member in stack_file.brokers(prepared.stack):
            service = prepared.stack["services"][member]
            constraints = (service["deploy"].get("placement") or {}).get("constraints") or ()
            volume = image_facts.member_volume(stack, prepared.stack, member)
            if volume is None or not preflight.fulfils(node, constraints):
                continue
            if found := _read_volume(engine, stack, service["image"], node, member, volume):
                yield found


def usual_volumes(engine: Engine, stack: str, image: str, nodes: Iterable[Node]) -> Iterator[MemberVolume]:
    """Yield what `member_volumes` does, for the shipped files' volumes on these hosts, whatever the placements are."""
    for node in nodes:
        for member in BROKERS:
            if found := _read_volume(engine, stack, image, node, member, f"{stack}_{member}_data"):
                yield found


def nearest_first(engine: Engine) -> list[Node]:
    """Return the Swarm's hosts, beginning with this one, whose volumes are the quickest to read."""
    own_node = engine.my_node()
    return sorted(engine.nodes(), key=lambda node: node.id != own_node)


def _read_volume(engine: Engine, stack: str, image: str, node: Node, member: str, volume: str) -> MemberVolume | None:
    """Read a member's volume on one host, by a job in `image`. Return None if it is missing or has no cookie."""
    place = f"{volume} on {node.name}"
    read = partial(volume_files.read, engine, stack, image, node, volume)
    try:
        content = read((COOKIE_FILE, KEYRING_FILE))
    except EngineUnavailable as error:
        return MemberVolume(place, trouble=str(error))
    cookies = tuple(map(Secret, content.decode("ascii", "replace").split()))
    read_marker = partial(read, [f"mnesia/rmqcluster/rabbit@{member}/marker.json"])
    return MemberVolume(place, cookies, member=member, read_marker=read_marker) if cookies else None


def refusal(engine: Engine, prepared: Prepared, deployed: Collection[str]) -> str | None:
    """Return a refusal if the cookie in `.env` does not fit the existing volumes, otherwise None.

    This applies only while no member is deployed, because deployed members learn a new cookie through a rotation. A
    cookie in a secret of the operator's own is not checked.
    """
    project = prepared.project
    if any(name in deployed for name in MEMBERS) or COOKIE not in project.secret_variables().values():
        return None
    # Another directory may have placed its members otherwise. Searching every host would slow down each first `up`.
    image = prepared.stack["services"][MEMBERS[0]]["image"]
    here = usual_volumes(engine, project.stack, image, nearest_first(engine)[:1])
    return mismatch(project.stack, Secret(project.variables[COOKIE]), chain(member_volumes(engine, prepared), here))


def mismatch(stack: str, cookie: Secret, volumes: Iterable[MemberVolume]) -> str | None:
    """Return a refusal if the volumes have cookies, but none has this one, otherwise None."""
    places = foreign_places([cookie], volumes)
    if not places:
        return None
    return (
        f"{COOKIE} in .env is not the cookie of {', '.join(places)}. {BESIDE_IT} Otherwise put back the .env that this "
        f"data was deployed with. If it is lost and the data is yours, enter your settings again "
        f"(docs/dead-host.md#a-lost-env), and keep all data with:  {RECLAIM}  "
        f"To delete the data instead:  {clean_by_name(stack)}"
    )


def clean_by_name(stack: str) -> str:
    """Return the command that removes this stack's data, whichever directory deployed it."""
    return Command("clean").written_for(replace(Here.shell, option=f"--stack {shell_word(stack)}"))


def foreign_places(cookies: Collection[Secret], volumes: Iterable[MemberVolume]) -> list[str]:
    """Return the places of the volumes that have a cookie, unless one of them has one of these `cookies`.

    One volume that fits is enough: the others may have missed a rotation, which their supervisors can tell.
    """
    places = []
    for volume in volumes:
        if any(cookie in volume.cookies for cookie in cookies):
            return []
        if volume.cookies and volume.place not in places:
            places.append(volume.place)
    return places


def common_cookie(volumes: Sequence[MemberVolume]) -> Secret:
    """Return the cookie that more than half of the volumes have as their own.

    A volume that could not be read counts towards the total. Raises ConfigurationError if there is no such cookie.
    """
    counts = Counter(volume.cookies[0] for volume in volumes if volume.cookies)
    for cookie, count in counts.items():
        if 2 * count > len(volumes):
            return cookie
    if not volumes:
        raise ConfigurationError(
            "there is nothing to reclaim: no member has a volume with a cookie where it may run. Compare STACK and the "
            f"hosts' labels with `docker volume ls` on each host. For a new, empty stack, type:  {UP}"
        )
    states = [
        f"{volume.place}: {volume.trouble or f'cookie {list(counts).index(volume.cookies[0]) + 1}'}"
        for volume in volumes
    ]
    raise ConfigurationError(
        f"no cookie was found on more than half of the volumes ({'; '.join(states)}). Nothing was changed. Start the "
        f"hosts, load the images there, or mount the right volumes. Then type:  {RECLAIM}"
    )


def last_size(volumes: Iterable[MemberVolume]) -> int | None:
    """Return the size that the cluster last had according to the volumes' markers, or None if none can be read.

    The member with the lowest number is believed, because members that `scale` has removed keep their outdated volumes.
    """
    for volume in sorted(volumes, key=lambda volume: volume.member):
        with suppress(EngineUnavailable, KeyError, TypeError, ValueError):
            nodes = parse_json(volume.read_marker())["members"]
            highest = max(MEMBERS.index(str(node).partition("@")[2]) + 1 for node in nodes)
            return min(size for size in SIZES if size >= highest)
    return None


def edits(engine: Engine, prepared: Prepared, environ: Mapping[str, str]) -> tuple[dict[str, str], list[str]]:
    """Return the values that `.env` needs to fit the volumes, and lines for the plan. Nothing is changed.

    Raises ConfigurationError if the volumes have no common cookie, or belong to a cluster of another size.
    """
    notes = ["PostgreSQL gets POSTGRES_PASS of .env."] if POSTGRES in prepared.stack["services"] else []
    if COOKIE not in prepared.project.secret_variables().values():
        return {}, notes
    volumes = list(member_volumes(engine, prepared))
    cookie = common_cookie(volumes)
    if environ.get(COOKIE, cookie.value) != cookie.value:
        raise ConfigurationError(f"{COOKIE} is set in the environment, where it wins over .env. Unset it")
    own_volumes = [volume for volume in volumes if cookie in volume.cookies]
    size = last_size(own_volumes)
    if size is None:
        notes.append(f"The volumes do not tell the cluster's size. Check that it was {prepared.project.size}.")
    elif size != prepared.project.size:
        raise ConfigurationError(
            f"the volumes belong to a cluster of size {size}, not {prepared.project.size}. Nothing was changed. "
            f"Set RMQCLUSTER_SIZE={size} in .env; you can scale afterwards. Then type:  {RECLAIM}"
        )
    places = ", ".join(volume.place for volume in own_volumes)
    return {COOKIE: cookie.value}, [f".env gets the Erlang cookie of {places}.", *notes]


def reset_postgres_password(engine: Engine, prepared: Prepared) -> None:
    """Set the running PostgreSQL's password to the one that its service has as a secret. Raises CommandFailed."""
    stack = prepared.project.stack
    task = next((task for task in engine.tasks(engine.services(stack)[POSTGRES].id) if task.runs), None)
    if task is None:
        raise CommandFailed(f"PostgreSQL does not run. See:  {Command('logs postgres')}  Then type:  {RECLAIM}")
    image = prepared.stack["services"][MEMBERS[0]]["image"]
    exec_args = (task.container, "sh", "-c", _SET_PASSWORD)
    argv = host_job.command(host_job.run_in_container, *exec_args)
    result = containers.on_hosts(engine, stack, image, argv, containers.START_SECONDS, [task.node_id]).get(task.node_id)
    if result is None or result.code != 0:
        raise CommandFailed(
            f"PostgreSQL did not take the new password ({result.err if result else 'no answer'}). If POSTGRES_USER or "
            f"POSTGRES_DB is not that of its first start, correct it and type:  {Command('down')} && {RECLAIM}  "
            f"Otherwise type on its host:  docker exec {shlex.join(exec_args)}  and then here:  {UP}"
        )
