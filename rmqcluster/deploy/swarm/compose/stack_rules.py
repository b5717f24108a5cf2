"""Finds mistakes in a stack file that the schema of `normal_form` lets pass. It does no I/O.

Swarm would refuse many of them only in the middle of a deployment, when some services have been deployed already.
Others it would accept, such as a member with several replicas.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any

from rmqcluster.deploy.swarm.compose.normal_form import SECTIONS
from rmqcluster.deploy.swarm.compose.stack_file import Stack, expected_tasks, role, sources
from rmqcluster.deploy.swarm.facts import BROKER_ROLE

SERVICE_NAME_MAX = 63  # including the stack's name, which is put in front
_NAME = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9_-]*[A-Za-z0-9])?")
_KEY = re.compile(r"[A-Za-z0-9._-]+")


def problems(stack: Stack, name: str) -> Iterator[str]:
    """Yield a message for each mistake in a normalised stack, with its place and its fix.

    `name` is the stack's name.
    """
    for key, service in stack["services"].items():
        length_max = SERVICE_NAME_MAX - len(name) - 1
        if not _NAME.fullmatch(key) or (len(key) > length_max and not role(service)):
            yield f"services: {key[:80]!r} cannot name a service; give up to {length_max} letters, digits, - and _"
        yield from (f"services.{key}: {problem}" for problem in (*_of_service(service), *_of_mounts(service, stack)))
    for kind in SECTIONS:
        for key, declaration in stack[kind].items():
            if not _KEY.fullmatch(key):
                yield f"{kind}: {key[:80]!r} cannot be a name; give letters, digits, . - and _"
            elif declaration.get("external") and (
                conflicting_keys := sorted(declaration.keys() & {"file", "driver", "driver_opts", "labels"})
            ):
                yield f"{kind}.{key}: what is external is not created here; remove {conflicting_keys[0]}, or external"
            elif kind in ("secrets", "configs") and not any(map(declaration.get, ("external", "file", "driver"))):
                yield f"{kind}.{key}: it has no content; give file, or external: true"
            elif kind == "networks" and declaration.get("driver") in ("bridge", "host", "null"):
                yield f"networks.{key}: a stack cannot create a network of one host; give driver: overlay"


def _of_service(service: Mapping[str, Any]) -> Iterator[str]:
    """Yield the mistakes in a service's own settings."""
    deploy = service["deploy"]
    healthcheck = service.get("healthcheck", {})
    if "image" not in service:
        yield "it has no image, and Swarm builds none; add image"
    if deploy.get("mode", "").startswith("global") and "replicas" in deploy:
        yield "a global service runs once on each host; remove deploy.replicas"
    if deploy.get("mode", "").endswith("-job") and deploy.keys() & {"update_config", "rollback_config"}:
        yield "a job is not updated; remove deploy.update_config and deploy.rollback_config"
    if role(service) == BROKER_ROLE and expected_tasks({"deploy": {**deploy, "restart_policy": {}}}) != 1:
        yield "a member is one container; give deploy.replicas: 1, and set RMQCLUSTER_SIZE in .env"
    if deploy.get("endpoint_mode") == "dnsrr" and any(
        port.get("mode") == "ingress" for port in service.get("ports", ())
    ):
        yield "with endpoint_mode dnsrr a port cannot have mode ingress; give mode: host"
    if healthcheck.get("disable") and "test" in healthcheck:
        yield "its healthcheck has both disable and test; remove one"
    if isinstance(healthcheck.get("test"), list) and healthcheck["test"][:1] not in (
        [],
        ["NONE"],
        ["CMD"],
        ["CMD-SHELL"],
    ):
        yield "Docker would not run its healthcheck; begin the test with CMD or CMD-SHELL"
    if any(len(limit or ()) != 2 for limit in service.get("ulimits", {}).values()):
        yield "each of its ulimits needs a number, or soft and hard"


def _of_mounts(service: Mapping[str, Any], stack: Stack) -> Iterator[str]:
    """Yield the mistakes in how a service uses networks, volumes, secrets and configs."""
    for kind in SECTIONS:
        for key in sources(service, kind):
            if key not in stack[kind] and (kind, key) != ("networks", "default"):
                yield f"it uses {key}, which is not among the file's {kind}; declare it there"
    for mount in service.get("volumes", ()):
        if not mount["target"].startswith("/"):
            yield f"the mount at {mount['target']} needs an absolute path as its target"
        if mount["type"] in ("bind", "tmpfs") and ("source" in mount) != (mount["type"] == "bind"):
            yield f"the mount at {mount['target']}: a bind needs a source, and a tmpfs has none"
    for kind in ("volumes", "secrets", "configs"):
        mounts = service.get(kind, ())
        targets = [mount.get("target") or mount["source"] if isinstance(mount, dict) else mount for mount in mounts]
        for target in sorted({path for path in targets if targets.count(path) > 1}):
            yield f"two of its {kind} have the target {target}; remove one"
