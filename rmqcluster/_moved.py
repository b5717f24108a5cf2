"""Keeps the import paths of earlier releases working, for `import` and for `python -m`.

`rmqcluster/__init__.py` calls `install`, which adds an import hook that redirects each old path to the present one.
Another hook gives modules the names that have moved to `_retired`.
"""

import sys
from collections.abc import Sequence
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from types import CodeType, ModuleType
from typing import Any

# Maps old paths to present ones, both below `rmqcluster`. A path is translated part by part, so a package's entry
# also covers the modules in it: `core.model` becomes `cluster.core.model`. A module that has left a moved package
# is therefore listed under that package's present name: `config.app_env` first becomes `base.config.app_env`,
# whose entry leads to `tasks.application.app_env`.
MOVED = {
    "agent": "supervisor.agent",
    "api": "supervisor.api",
    "atomic": "base.atomic",
    "base.config.app_code": "tasks.application.app_code",
    "base.config.app_env": "tasks.application.app_env",
    "base.config.app_files": "tasks.application.app_files",
    "base.config.app_modules": "tasks.application.app_modules",
    "base.config.app_project": "tasks.application.app_project",
    "base.config.dockerignore": "tasks.application.dockerignore",
    "broker.definitions.conversion_facts": "operate.conversion.facts",
    "broker.definitions.conversion_planner": "operate.conversion.planner",
    "broker.definitions.conversion_queues": "operate.conversion.queues",
    "broker.definitions.conversion_routing": "operate.conversion.routing",
    "commands": "base.commands",
    "config": "base.config",
    "control": "cluster.control",
    "core": "cluster.core",
    "demo": "deploy.demo",
    "notify": "supervisor.notify",
    "operate.postgres": "supervisor.api.postgres",
    "pki": "deploy.pki",
    "process": "base.process",
    "protocol": "tasks.protocol",
    "retry": "base.retry",
    "rollout": "deploy.rollout",
    "rules": "cluster.rules",
    "run": "supervisor.run",
    "status": "cluster.status",
    "store": "cluster.store",
    "strict_json": "base.strict_json",
    "swarm": "deploy.swarm",
    "targets": "operate.targets",
    "tasks._moved": "_moved",
    "tasks.barrier": "tasks.scheduling.barrier",
    "tasks.capacity": "tasks.scheduling.capacity",
    "tasks.catalog": "tasks.storage.catalog",
    "tasks.database": "tasks.storage.database",
    "tasks.housekeeping": "tasks.scheduling.housekeeping",
    "tasks.inbox": "tasks.scheduling.inbox",
    "tasks.leader": "tasks.scheduling.leader",
    "tasks.listings": "tasks.storage.listings",
    "tasks.metrics": "tasks.scheduling.metrics",
    "tasks.origin": "tasks.storage.origin",
    "tasks.password": "tasks.storage.database",
    "tasks.records": "tasks.storage.records",
    "tasks.roles": "tasks.storage.roles",
    "tasks.rounds": "tasks.scheduling.rounds",
    "tasks.rules": "tasks.scheduling.rules",
    "tasks.scheduler": "tasks.scheduling.scheduler",
    "tasks.schema": "tasks.storage.schema",
    "tasks.steps": "tasks.storage.steps",
    "tasks.store": "tasks.scheduling.store",
    "tasks.submit": "tasks.storage.submit",
    "text": "base.text",
    "timed_http": "base.timed_http",
    "transfer": "operate.transfer",
    "worker": "tasks.worker",
    "workload": "cluster.workload",
}
PATHS = {f"rmqcluster.{old}": f"rmqcluster.{new}" for old, new in MOVED.items()}

# For each file of `_retired`, the modules that released its names, by their present paths.
RETIRED = {
    "base": ("base.commands", "base.config.public_certificate", "base.steps"),
    "broker": ("broker.conf.haproxy", "broker.replicas.needs"),
    "client": ("client.letters",),
    "cluster": (
        "cluster.core.actions",
        "cluster.core.queues.room",
        "cluster.core.upkeep",
        "cluster.status.notices",
        "cluster.workload.gaps",
        "cluster.workload.words",
    ),
    "deploy": (
        "deploy.swarm.deploy.public_certificate",
        "deploy.swarm.project.directory",
        "deploy.swarm.project.wanted",
    ),
    "operate": (
        "operate.broker_restart",
        "operate.conversion.planning",
        "operate.status_sources",
        "operate.transfer.returning",
    ),
    "rules": (
        "cluster.rules.blank_disk",
        "cluster.rules.damage",
        "cluster.rules.identity",
        "cluster.rules.lost_disks",
        "cluster.rules.monitor_joins",
        "cluster.rules.monitor_operations",
        "cluster.rules.proven",
    ),
    "supervisor": ("supervisor.api.postgres",),
}
RETIRED_PATHS = {
    f"rmqcluster.{module}": f"rmqcluster._retired.{file}" for file, modules in RETIRED.items() for module in modules
}


def present_name(name: str) -> str:
    """Return the present form of a dotted path. A path that has not moved is returned unchanged."""
    path, *parts = name.split(".")
    for part in parts:
        path = PATHS.get(f"{path}.{part}", f"{path}.{part}")
    return path


class Redirector:
    """The import finder and loader for old paths.

    The old and the present path give the same module object, so they share its classes and any patches.
    """

    def find_spec(self, name: str, _path: object = None, _target: object = None) -> ModuleSpec | None:
        """Return a spec for an old path, or None if the path has not moved or its target does not exist."""
        if present_name(name) == name or (present := _present_spec(name)) is None:
            return None
        spec = ModuleSpec(name, self, origin=present.origin, loader_state=present)  # type: ignore[arg-type]
        spec.submodule_search_locations = present.submodule_search_locations
        return spec

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        return import_module(present_name(spec.name))

    def exec_module(self, module: ModuleType) -> None:
        """Give the module its own spec back, which Python has just replaced with the spec of the old path."""
        if module.__spec__ is not None and isinstance(module.__spec__.loader_state, ModuleSpec):
            module.__spec__ = module.__spec__.loader_state

    def get_code(self, name: str) -> CodeType:
        """Return the code that `python -m` runs for an old path."""
        code: CodeType = _present_spec(name).loader.get_code(present_name(name))  # type: ignore[union-attr]
        return code


class RetiredNamesFinder:
    """The import finder for the modules that have retired names."""

    def find_spec(self, name: str, path: Sequence[str] | None = None, _target: object = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name in RETIRED_PATHS else None
        if spec is not None:
            spec.loader = RetiredNamesLoader(spec.loader)  # type: ignore[assignment]
        return spec


class RetiredNamesLoader:
    """Wraps a module's usual loader, and gives the module a `__getattr__` that finds its retired names."""

    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        module.__loader__ = self._loader
        module.__spec__.loader = self._loader  # type: ignore[union-attr]
        self._loader.exec_module(module)
        vars(module)["__getattr__"] = partial(_retired_name, module.__name__)


def install() -> None:
    """Put the finders before all others, so that stale files of an earlier installation are not imported instead."""
    sys.meta_path[:0] = [Redirector(), RetiredNamesFinder()]


def _retired_name(path: str, name: str) -> object:
    """Return what the module `path` once offered under this name. Raises AttributeError."""
    is_private = name.startswith("_")  # Every import asks for `__path__`, which must not load `_retired`.
    if is_private or not hasattr(retired := import_module(RETIRED_PATHS[path]), name):
        raise AttributeError(f"module {path!r} has no attribute {name!r}")
    return getattr(retired, name)


def _present_spec(name: str) -> ModuleSpec | None:
    """Return the spec of the module to which an old path has moved, or None if there is no such module."""
    present = present_name(name)
    return PathFinder.find_spec(present, import_module(present.rpartition(".")[0]).__path__)
