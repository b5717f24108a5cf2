"""Chooses the images that the stack runs, and refers to each in a way that means the same on every host.

An image that is in a registry is referred to by its digest there, so that every host pulls the same one. An image that
was built or loaded here is referred to by its id: Swarm then asks no registry, and each host must have loaded it.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass

from rmqcluster.deploy.rollout.named_version import BASE
from rmqcluster.deploy.swarm.facts import Image
from rmqcluster.deploy.swarm.project import backup_wiring, proxy_wiring
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.deploy.swarm.project.worker_wiring import APP, app_image
from rmqcluster.errors import ConfigurationError

VARIANT = "RABBITMQ_VARIANT"
UNNAMED_SERIES = "4.1"  # the series if .env names none; a newly written .env always names one
UBUNTU = "ubuntu"
ALPINE = "alpine"
# For each variable, the images to look for if it is not set, in order of preference. The stand-ins are made by
# scripts/images.sh on request.
CANDIDATES = {
    "IMAGE": ("rmqcluster:latest",),
    "REDIS_IMAGE": ("redis:8-alpine", "rmqcluster/standin-redis:sid", "rmqcluster/standin-redis:trixie"),
    "POSTGRES_IMAGE": ("postgres:18-alpine", "rmqcluster/standin-postgres:sid", "rmqcluster/standin-postgres:trixie"),
}
OF_PROXY = {
    proxy_wiring.IMAGE: (
        proxy_wiring.OFFICIAL_IMAGE,
        "rmqcluster/standin-haproxy:sid",
        "rmqcluster/standin-haproxy:trixie",
    )
}
OF_BACKUPS = {backup_wiring.IMAGE: (backup_wiring.DEFAULT_IMAGE,)}
OF_TASKS = {"SCHEDULER_IMAGE": ("rmqcluster-scheduler:latest",), "WORKER_IMAGE": ("rmqcluster:latest",)}


@dataclass(frozen=True, slots=True)
class Chosen:
    """The image that was chosen for one variable, such as REDIS_IMAGE."""

    variable: str
    name: str  # as a person would write it, with a tag
    reference: str  # what Swarm gets: a digest, or the image's id
    is_local: bool  # no registry is known to have it

    @property
    def is_standin(self) -> bool:
        return "/standin-" in self.name


def variant(variables: Mapping[str, str]) -> str:
    """Return the wanted variant of the official RabbitMQ image, which is Alpine if `.env` names none.

    Raises ConfigurationError for an unknown variant.
    """
    wanted = variables.get(VARIANT, "").strip() or ALPINE
    if wanted not in (UBUNTU, ALPINE):
        raise ConfigurationError(
            f"{VARIANT}: {wanted[:40]!r} is not a variant; give {UBUNTU} or {ALPINE}, or name an exact image in {BASE}"
        )
    return wanted


def _digest(image: Image, name: str, registry: str) -> str | None:
    """Pick one of the image's digests, or return None if it has none.

    One in the repository of `name` is preferred, then one in the registry that `build` pushes to.
    """
    registry_prefix = f"{registry.rstrip('/')}/"
    in_repository = [digest for digest in image.digests if _repository(digest) == _repository(name)]
    in_registry = [digest for digest in image.digests if registry and digest.startswith(registry_prefix)]
    return next(iter([*in_repository, *in_registry, *image.digests]), None)


def _repository(name: str) -> str:
    """Return an image's repository, such as `host:5000/path/name`, without tag, digest or Docker Hub's prefixes."""
    bare = name.partition("@")[0]
    head, slash, last = bare.rpartition("/")
    return f"{head}{slash}{last.partition(':')[0]}".removeprefix("docker.io/").removeprefix("library/")


def of_project(project: Project, find_image: Callable[[str], Image | None]) -> tuple[list[Chosen], list[str]]:
    """Call `choose` for exactly the services that the project's stack has."""
    needed = {"REDIS_IMAGE": project.has_redis, "POSTGRES_IMAGE": project.has_postgres}
    without = [variable for variable, is_needed in needed.items() if not is_needed]
    parts = {"has_tasks": project.has_tasks, "has_proxy": project.has_proxy, "has_backups": project.has_backups}
    return choose(project.variables, find_image, without=without, **parts)


def choose(
    variables: Mapping[str, str],
    find_image: Callable[[str], Image | None],
    *,
    has_tasks: bool = False,
    has_proxy: bool = False,
    has_backups: bool = False,
    without: Collection[str] = (),
) -> tuple[list[Chosen], list[str]]:
    """Choose an image on this host for each image variable, except those in `without`.

    The variables of schedulers and workers count only with `has_tasks`, and likewise for the proxy and for backups.
    Returns the chosen images, and a text `NAME (VARIABLE)` for each image that this host lacks.
    """
    chosen = []
    missing = dict[str, list[str]]()
    candidates_by_variable = CANDIDATES | (OF_TASKS if has_tasks else {}) | (OF_PROXY if has_proxy else {})
    candidates_by_variable |= OF_BACKUPS if has_backups else {}
    for variable, candidates in candidates_by_variable.items():
        if variable in without:
            continue
        wanted = variables.get(variable) or (variables.get("IMAGE") if variable == "WORKER_IMAGE" else None)
        if variable == "WORKER_IMAGE" and variables.get(APP):
            wanted = app_image(variables)
        names = (wanted,) if wanted else candidates
        first_present = next(((name, image) for name in names if (image := find_image(name)) is not None), None)
        if first_present is None:
            missing.setdefault(names[0], []).append(variable)
            continue
        name, image = first_present
        digest = _digest(image, name, variables.get("REGISTRY", ""))
        chosen.append(Chosen(variable, name, digest or image.id, digest is None))
    return chosen, [f"{name} ({', '.join(wanted_by)})" for name, wanted_by in missing.items()]
