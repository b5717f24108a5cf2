"""Tells whether a directory is that of the stack whose name it has. The name proves nothing: `init` always gives `fog`.

A directory is recognised by its secrets, whose names in Swarm contain a hash of their values. So a copy belongs to the
stack too, even one from before a rotation. Once a stack is down, only the cookie in its volumes is left to go by:
`reclaim` compares that for `up`, and `require_volumes` for `clean`.
"""

from collections.abc import Collection, Iterator
from pathlib import Path

from rmqcluster.base.config.settings import Secret
from rmqcluster.deploy.rollout.model import COOKIE
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.deploy import reclaim, replaced_secrets, rotation, up
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.engine.containers import COOKIE_KEY
from rmqcluster.deploy.swarm.facts import MEMBERS
from rmqcluster.deploy.swarm.project import environment
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.errors import ConfigurationError


def require(engine: Engine, project: Project, dotenv: Path) -> None:
    """Raise ConfigurationError if the stack is deployed, and the project has the secrets of another cluster.

    Raises EngineUnavailable if Swarm does not answer.
    """
    stored = engine.secrets(project.stack)
    if _has_cookie_among(project, stored):
        return
    mounted = replaced_secrets.of_services(engine, project.stack)
    if not mounted and not any(COOKIE_KEY in name for name in stored):
        return  # the stack is down, although an application may still hold one of its secrets
    known = {*stored, *mounted, *replaced_secrets.recorded_versions(engine, project.stack)}
    if not any(_fits(state, known) for state in _states(project, dotenv)):
        raise ConfigurationError(
            f"stack {project.stack} was deployed from another directory: it has other secrets than {dotenv}. "
            f"Nothing was done. {reclaim.BESIDE_IT} To act on that stack, go to its directory. If that is lost, see "
            "docs/dead-host.md#a-lost-env"
        )


def require_volumes(engine: Engine, project: Project, dotenv: Path) -> None:
    """Raise ConfigurationError if the members' volumes have the cookie of another cluster than the project's.

    They are looked for on every host, because another directory may have placed its members elsewhere.
    """
    if not project.variables.get(COOKIE):
        return
    if _has_cookie_among(project, replaced_secrets.recorded_versions(engine, project.stack)):
        return
    cookies = [Secret(state.variables[COOKIE]) for state in _states(project, dotenv)]
    image = up.broker_image(project, engine)
    volumes = reclaim.usual_volumes(engine, project.stack, image, reclaim.nearest_first(engine))
    if places := reclaim.foreign_places(cookies, volumes):
        raise ConfigurationError(
            f"the data of stack {project.stack} was deployed from another directory: {COOKIE} in {dotenv} is not the "
            f"cookie of {', '.join(places)}. Nothing was done. To delete that data all the same, type:  "
            f"{reclaim.clean_by_name(project.stack)}"
        )


def _states(project: Project, dotenv: Path) -> Iterator[Project]:
    """Yield the project, and also as it was before a rotation whose new values may not have reached the stack yet."""
    yield project
    if (previous := rotation.previous(dotenv)).exists():
        yield project.having(environment.read(previous, {}))


def _has_cookie_among(project: Project, secrets: Collection[str]) -> bool:
    """Tell whether one of these Swarm secrets was made from the project's cookie."""
    return bool(secrets and project.variables.get(COOKIE)) and any(project.hash_of(COOKIE) in name for name in secrets)


def _fits(project: Project, known: Collection[str]) -> bool:
    """Tell whether the project's cookie, or else most of its members' secrets, are among the `known` ones.

    One secret is not enough, because two clusters may well share a password. A project without any secret, as when it
    has no `.env`, is not that of another cluster.
    """
    if _has_cookie_among(project, known):
        return True
    try:
        names = _members_secrets(project)
    except ConfigurationError:  # a faulty stack file must not keep its own cluster from being operated
        return not project.variables.get(COOKIE)
    return not names or 2 * sum(name in known for name in names) > len(names)


def _members_secrets(project: Project) -> list[str]:
    """Return the Swarm names of the first member's secrets: those with a value in `.env`, and the operator's own."""
    stack = project.render()
    without_value = {key for key, name in project.secret_variables().items() if not project.variables.get(name)}
    keys = set(stack_file.sources(stack["services"].get(MEMBERS[0], {}), "secrets")) - without_value
    return [stack["secrets"][key].get("name", key) for key in keys if stack["secrets"][key].get("external")]
