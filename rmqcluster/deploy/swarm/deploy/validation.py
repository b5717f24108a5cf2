"""Validates the members' settings and files before any member gets them, by `rmqcluster validate` in their image.

The container has no network and no volume. It gets placeholders for the secrets that are not files on this host, such
as those of `.env`. Nothing is created in Swarm.
"""

import io
import json
import re
import tarfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple

from rmqcluster.base.config import table
from rmqcluster.base.strict_json import parse_json
from rmqcluster.broker.conf.validation import static_problems
from rmqcluster.deploy.swarm.compose.stack_file import Stack
from rmqcluster.deploy.swarm.engine import containers, specs
from rmqcluster.deploy.swarm.engine.client import Engine, docker_errors
from rmqcluster.deploy.swarm.project.settings import UNREAD_URLS
from rmqcluster.deploy.swarm.project.wanted import Project, brokers

SECONDS = 180.0
STAND_IN = b"stands-in-for-a-secret-while-validating"
# Where Docker mounts a config or secret whose target is not an absolute path.
PLACES = {"configs": PurePosixPath("/"), "secrets": PurePosixPath("/run/secrets")}
# Every member has these mounts. Any other is the operator's, and may hold files that the check cannot see.
OWN_MOUNTS = ("/var/lib/rabbitmq", "/tmp")  # noqa: S108 - compared, not used


class Validated(NamedTuple):
    """The result of a validation. Problems stop a rollout, while warnings are only shown."""

    problems: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


def validate(engine: Engine, stack: Stack, directory: Path) -> Validated:
    """Validate the members, running one container for each distinct configuration. Raises EngineUnavailable."""
    distinct = {}  # configuration -> the first member that has it
    for name in reversed(brokers(stack)):
        service = stack["services"][name]
        settings = {key: value for key, value in _environment(service).items() if "_ADVERTISED_" not in key}
        distinct[json.dumps([settings, *(service.get(key) for key in ("image", *PLACES))])] = name
    results = [_of_member(engine, stack, name, directory) for name in distinct.values()]
    problems = dict.fromkeys(line for result in results for line in result.problems)
    warnings = dict.fromkeys(line for result in results for line in result.warnings)
    return Validated(tuple(problems), tuple(warnings))


def without_image(project: Project, stack: Stack) -> Validated:
    """Run the checks that need no RabbitMQ on the first member's configuration, plugins and definitions.

    Nothing is checked unless all three are files on this host.
    """
    settings = (table.CONFIG_FILE, table.ENABLED_PLUGINS, table.DEFINITIONS)
    conf, plugins, definitions = (project.members_file(stack, setting) for setting in settings)
    if not (conf and plugins and definitions):
        return Validated()
    problems, warnings = static_problems(conf, plugins, definitions, project.vhost)
    return Validated(tuple(problems), tuple(warnings))


def _of_member(engine: Engine, stack: Stack, name: str, directory: Path) -> Validated:
    """Validate one member in a container. A problem that may be due to a file missing there becomes a warning."""
    service = stack["services"][name]
    files = dict(_files(engine, stack, service, directory))
    code, out, err = _run(engine, service, name, files)
    try:
        answer = parse_json(out)
        problems = list(answer["problems"])
        warnings = list(answer.get("warnings", ()))
        plugin_problems = list(answer.get("of_plugins", ()))
    except (ValueError, KeyError, TypeError):
        return Validated((f"the image of {name} could not check the configuration (exit {code}): {err[-500:]}",))
    # Files that only the member's own host has cannot be judged from here.
    mounts = [mount["target"] for mount in service.get("volumes") or () if mount["target"] not in OWN_MOUNTS]
    unseen_paths = [*(path for path, content in files.items() if content is None), *mounts]
    doubtful = [
        line for line in problems if any(path in line for path in unseen_paths) or (mounts and line in plugin_problems)
    ]
    warnings += [f"{line} (perhaps only because the member's mounts are missing in this check)" for line in doubtful]
    certain = [line for line in problems if line not in doubtful]
    local_files = {
        path: declaration["file"] for _, path, declaration in _mounted(stack, service) if declaration.get("file")
    }
    return Validated(*(tuple(_with_local_name(line, local_files) for line in lines) for lines in (certain, warnings)))


def _with_local_name(line: str, local_files: Mapping[str, str]) -> str:
    """Replace the container's path at the start of a message by the name of the file that the operator edits."""
    path = next((candidate for candidate in local_files if re.match(rf"{re.escape(candidate)}[ ,:]", line)), None)
    return str(PurePosixPath(local_files[path])) + line.removeprefix(path) if path else line


def _environment(service: Mapping[str, Any]) -> dict[str, str]:
    """Return the service's variables, except those without a value and the templates that Swarm fills in."""
    environment = service.get("environment") or {}
    return {name: str(value) for name, value in environment.items() if value is not None and "{{" not in str(value)}


def _files(
    engine: Engine, stack: Stack, service: Mapping[str, Any], directory: Path
) -> Iterator[tuple[str, bytes | None]]:
    """Yield the path in the container and the content of each config and secret, or None if it cannot be read."""
    urls = {_environment(service).get(f"{setting}_FILE"): url for setting, url in UNREAD_URLS.items()}
    for kind, path, declared in _mounted(stack, service):
        if declared.get("file"):
            yield path, (directory / declared["file"]).read_bytes()
        elif path in urls:  # the usual placeholder is no URL, and would be refused
            yield path, urls[path].encode()
        else:
            yield path, specs.config_content(engine, declared["name"]) if kind == "configs" else None


def _mounted(stack: Stack, service: Mapping[str, Any]) -> Iterator[tuple[str, str, Mapping[str, Any]]]:
    """Yield the kind, the path in the container and the declaration of each of the service's configs and secrets."""
    for kind, base in PLACES.items():
        for mount in service.get(kind) or ():
            source, target = (mount["source"], mount.get("target")) if isinstance(mount, dict) else (mount, None)
            yield kind, str(base / (target or source)), {"name": source, **stack[kind][source]}


def _run(
    engine: Engine, service: Mapping[str, Any], name: str, files: Mapping[str, bytes | None]
) -> tuple[int, str, str]:
    """Run `rmqcluster validate` in a container with these files. Return its exit code, output and error output."""
    with docker_errors():
        container = engine.client.containers.create(
            service["image"],
            ["validate", "--json"],
            entrypoint="rmqcluster",
            environment=_environment(service),
            hostname=name,
            network_mode="none",
            healthcheck={"test": ["NONE"]},
            log_config=containers.READABLE_LOG,
        )
        try:
            container.put_archive("/", _archive(list(files.items())))
            container.start()
            code = int(container.wait(timeout=SECONDS)["StatusCode"])
            out = bytes(container.logs(stdout=True, stderr=False))
            err = bytes(container.logs(stdout=False, stderr=True))
        finally:
            container.remove(v=True, force=True)
    return code, out.decode("utf-8", "replace"), err.decode("utf-8", "replace").strip()


def _archive(files: Sequence[tuple[str, bytes | None]]) -> bytes:
    """Pack the files into a tar archive, with a placeholder for each whose content is unknown."""
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as archive:
        for path, known_content in files:
            content = STAND_IN if known_content is None else known_content
            entry = tarfile.TarInfo(path.lstrip("/"))
            entry.size = len(content)
            entry.mode = 0o444
            archive.addfile(entry, io.BytesIO(content))
    return out.getvalue()
