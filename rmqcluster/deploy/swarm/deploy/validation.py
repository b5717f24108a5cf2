"""Runs `rmqcluster validate` in the members' image, with their settings and files, before any of them gets them.

The container has no network and no volume, and stand-ins for the secrets of `.env`: nothing is created in Swarm.
"""

import io
import json
import re
import tarfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple

from rmqcluster.base.commands import BUILD
from rmqcluster.base.config import table
from rmqcluster.base.strict_json import parse_json
from rmqcluster.broker.conf.validation import static_problems
from rmqcluster.deploy.swarm.compose.stack_file import Stack
from rmqcluster.deploy.swarm.engine import containers, specs
from rmqcluster.deploy.swarm.engine.client import Engine, docker_errors
from rmqcluster.deploy.swarm.project.settings import UNREAD_URLS
from rmqcluster.deploy.swarm.project.wanted import Project, brokers
from rmqcluster.errors import ExitCode

SECONDS = 180.0
STAND_IN = b"stands-in-for-a-secret-while-validating"
PLACES = {"configs": PurePosixPath("/"), "secrets": PurePosixPath("/run/secrets")}
OWN_MOUNTS = ("/var/lib/rabbitmq", "/tmp")  # noqa: S108 - compared, not used
OLD_IMAGE = "the image has an older rmqcluster, so RabbitMQ's own parser has not read the configuration"


class Validated(NamedTuple):
    problems: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


def validate(engine: Engine, stack: Stack, directory: Path) -> Validated:
    """Once for each distinct description of a member. Raises EngineUnavailable."""
    distinct = {}
    for name in reversed(brokers(stack)):
        service = stack["services"][name]
        settings = {key: value for key, value in _environment(service).items() if "_ADVERTISED_" not in key}
        distinct[json.dumps([settings, *(service.get(key) for key in ("image", *PLACES))])] = name
    found = [_of_member(engine, stack, name, directory) for name in distinct.values()]
    return Validated(*(tuple(dict.fromkeys(line for one in found for line in one[part])) for part in (0, 1)))


def without_image(project: Project, stack: Stack) -> Validated:
    """What can be told without a RabbitMQ, of a first member that has the three usual files."""
    settings = (table.CONFIG_FILE, table.ENABLED_PLUGINS, table.DEFINITIONS)
    conf, plugins, definitions = (project.members_file(stack, one) for one in settings)
    if not (conf and plugins and definitions):
        return Validated()
    problems, warnings = static_problems(conf, plugins, definitions, project.vhost)
    return Validated(tuple(problems), tuple(warnings))


def _of_member(engine: Engine, stack: Stack, name: str, directory: Path) -> Validated:
    service = stack["services"][name]
    files = dict(_files(engine, stack, service, directory))
    code, out, err = _run(engine, service, name, files)
    if code == ExitCode.USAGE:
        return Validated(warnings=(f"{OLD_IMAGE}: {BUILD}",))
    try:
        answer = parse_json(out)
        problems, warnings = list(answer["problems"]), list(answer["warnings"])
    except (ValueError, KeyError, TypeError):
        return Validated((f"the image of {name} could not check the configuration (exit {code}): {err[-500:]}",))
    # What only the member's host has cannot be judged from here.
    mounts = [one["target"] for one in service.get("volumes") or () if one["target"] not in OWN_MOUNTS]
    unseen = [*(path for path, content in files.items() if content is None), *mounts]
    of_plugins = answer.get("of_plugins", [line for line in problems if "plugin" in line])  # images up to 3e90991c
    doubtful = [line for line in problems if any(path in line for path in unseen) or (mounts and line in of_plugins)]
    warnings += [f"{line} (perhaps only because the member's mounts are missing in this check)" for line in doubtful]
    certain = [line for line in problems if line not in doubtful]
    names = {path: one["file"] for _, path, one in _mounted(stack, service) if one.get("file")}
    return Validated(*(tuple(_as_here(line, names) for line in lines) for lines in (certain, warnings)))


def _as_here(line: str, names: Mapping[str, str]) -> str:
    """With the name of the file that the operator edits, not that of its copy in the container."""
    path = next((one for one in names if re.match(rf"{re.escape(one)}[ ,:]", line)), None)
    return str(PurePosixPath(names[path])) + line.removeprefix(path) if path else line


def _environment(service: Mapping[str, Any]) -> dict[str, str]:
    """Without what Swarm fills in."""
    given = service.get("environment") or {}
    return {name: str(value) for name, value in given.items() if value is not None and "{{" not in str(value)}


def _files(
    engine: Engine, stack: Stack, service: Mapping[str, Any], directory: Path
) -> Iterator[tuple[str, bytes | None]]:
    """Path in the container, and content; None for a secret that cannot be read."""
    urls = {_environment(service).get(f"{setting}_FILE"): url for setting, url in UNREAD_URLS.items()}
    for kind, path, declared in _mounted(stack, service):
        if declared.get("file"):
            yield path, (directory / declared["file"]).read_bytes()
        elif path in urls:  # the usual stand-in would be refused
            yield path, urls[path].encode()
        else:
            yield path, specs.config_content(engine, declared["name"]) if kind == "configs" else None


def _mounted(stack: Stack, service: Mapping[str, Any]) -> Iterator[tuple[str, str, Mapping[str, Any]]]:
    """Of each config and secret: its kind, its path in the container, and its declaration."""
    for kind, place in PLACES.items():
        for one in service.get(kind) or ():
            source, target = (one["source"], one.get("target")) if isinstance(one, dict) else (one, None)
            yield kind, str(place / (target or source)), {"name": source, **stack[kind][source]}


def _run(
    engine: Engine, service: Mapping[str, Any], name: str, files: Mapping[str, bytes | None]
) -> tuple[int, str, str]:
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
            out, err = (bytes(container.logs(stdout=first, stderr=not first)) for first in (True, False))
        finally:
            container.remove(v=True, force=True)
    return code, out.decode("utf-8", "replace"), err.decode("utf-8", "replace").strip()


def _archive(files: Sequence[tuple[str, bytes | None]]) -> bytes:
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as archive:
        for path, given in files:
            content = STAND_IN if given is None else given
            entry = tarfile.TarInfo(path.lstrip("/"))
            entry.size, entry.mode = len(content), 0o444
            archive.addfile(entry, io.BytesIO(content))
    return out.getvalue()
