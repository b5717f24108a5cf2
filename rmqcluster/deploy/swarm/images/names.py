"""The images that the stack runs, by names that mean the same on every host.

An image that a registry has is named by its digest there, so that every host pulls the same. One that was built
or loaded here is named by its id: Swarm does not ask a registry for it, and each host must have loaded it.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass

from rmqcluster.deploy.swarm.facts import Image
from rmqcluster.deploy.swarm.project import proxy_wiring
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.deploy.swarm.project.worker_wiring import APP, app_image
from rmqcluster.errors import ConfigurationError

BASE, SERIES, VARIANT = "RABBITMQ_BASE", "RABBITMQ_SERIES", "RABBITMQ_VARIANT"
UNNAMED_SERIES = "4.1"  # what a .env without a series has always meant; a new one names its series
UBUNTU, ALPINE = "ubuntu", "alpine"
# The stand-ins that scripts/images.sh makes where no official image can be pulled.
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
OF_TASKS = {"SCHEDULER_IMAGE": ("rmqcluster-scheduler:latest",), "WORKER_IMAGE": ("rmqcluster:latest",)}


@dataclass(frozen=True, slots=True)
class Chosen:
    """`reference` is what Swarm gets; `is_local`: no registry is known to have it."""

    variable: str
    name: str
    reference: str
    is_local: bool

    @property
    def is_standin(self) -> bool:
        return "/standin-" in self.name


def variant(variables: Mapping[str, str]) -> str:
    """Of the official RabbitMQ image; a `.env` that names none has always meant Alpine. Raises ConfigurationError."""
    asked = variables.get(VARIANT, "").strip() or ALPINE
    if asked not in (UBUNTU, ALPINE):
        raise ConfigurationError(
            f"{VARIANT}: {asked[:40]!r} is not a variant; give {UBUNTU} or {ALPINE}, or name an exact image in {BASE}"
        )
    return asked


def _digest(image: Image, name: str, registry: str) -> str | None:
    """The digest in the requested repository, else in the registry that `make build` pushes to, else in any."""
    beginning = f"{registry.rstrip('/')}/"
    own = [one for one in image.digests if _repository(one) == _repository(name)]
    pushed = [one for one in image.digests if registry and one.startswith(beginning)]
    return next(iter([*own, *pushed, *image.digests]), None)


def _repository(name: str) -> str:
    """`host:5000/path/name` of a name with a tag, a digest, both, or neither."""
    bare = name.partition("@")[0]
    head, slash, last = bare.rpartition("/")
    return f"{head}{slash}{last.partition(':')[0]}".removeprefix("docker.io/").removeprefix("library/")


def of_project(project: Project, find_image: Callable[[str], Image | None]) -> tuple[list[Chosen], list[str]]:
    """As `choose`, for the services that the stack has."""
    needed = {"REDIS_IMAGE": project.has_redis, "POSTGRES_IMAGE": project.has_postgres}
    without = [variable for variable, is_needed in needed.items() if not is_needed]
    return choose(
        project.variables, find_image, has_tasks=project.has_tasks, has_proxy=project.has_proxy, without=without
    )


def choose(
    variables: Mapping[str, str],
    find_image: Callable[[str], Image | None],
    *,
    has_tasks: bool = False,
    has_proxy: bool = False,
    without: Collection[str] = (),
) -> tuple[list[Chosen], list[str]]:
    """An image for each variable except those in `without`, and what is missing: `NAME (VARIABLE)`."""
    chosen, missing = [], dict[str, list[str]]()
    for variable, candidates in (
        CANDIDATES | (OF_TASKS if has_tasks else {}) | (OF_PROXY if has_proxy else {})
    ).items():
        if variable in without:
            continue
        wanted = variables.get(variable) or (variables.get("IMAGE") if variable == "WORKER_IMAGE" else None)
        if variable == "WORKER_IMAGE" and variables.get(APP):
            wanted = app_image(variables)
        names = (wanted,) if wanted else candidates
        found = next(((name, image) for name in names if (image := find_image(name)) is not None), None)
        if found is None:
            missing.setdefault(names[0], []).append(variable)
            continue
        name, image = found
        digest = _digest(image, name, variables.get("REGISTRY", ""))
        chosen.append(Chosen(variable, name, digest or image.id, digest is None))
    return chosen, [f"{name} ({', '.join(wanted_by)})" for name, wanted_by in missing.items()]
