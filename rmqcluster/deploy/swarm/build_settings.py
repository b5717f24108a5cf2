"""Prints the settings of `.env` that `scripts/build.sh` needs, as shell assignments.

The script runs it as `python -m rmqcluster.deploy.swarm.build_settings`.
"""

import os
import re
import shlex
import sys
from pathlib import Path

from rmqcluster.deploy.rollout.named_version import BASE, SERIES
from rmqcluster.deploy.swarm.images.names import VARIANT, variant
from rmqcluster.deploy.swarm.project.wanted import Project, variables_here
from rmqcluster.deploy.swarm.project.worker_wiring import APP
from rmqcluster.errors import ConfigurationError, RmqclusterError

NAMES = (
    *("IMAGE", "SCHEDULER_IMAGE", "BACKUP_IMAGE", "REGISTRY", BASE, SERIES, VARIANT),
    *("REDIS_IMAGE", "POSTGRES_IMAGE", "PROXY_IMAGE"),
)


def settings(project: Project) -> dict[str, str]:
    """Return the variables for the build script. An empty value means that a variable is not set.

    PARTS lists the images that the stack needs, as arguments for `scripts/images.sh`. Raises ConfigurationError if a
    setting is invalid.
    """
    values = {name: project.variables.get(name, "").strip() for name in NAMES}
    if values[SERIES] and not re.fullmatch(r"[0-9]{1,2}\.[0-9]{1,2}", values[SERIES]):
        raise ConfigurationError(
            f"{SERIES}: {values[SERIES][:40]!r} is not a series; give one like 4.4, or name an exact image in {BASE}"
        )
    variant(values)  # raises if the variant is unknown
    parts = {"broker": True, "redis": project.has_redis, "postgres": project.has_postgres, "proxy": project.has_proxy}
    switches = {"TASKS": project.has_tasks, "HAS_APP": project.has_tasks and project.variables.get(APP)}
    switches["BACKUP"] = project.has_backups
    values |= {name: "yes" if is_on else "" for name, is_on in switches.items()}
    return values | {"STACK": project.stack, "PARTS": " ".join(filter(parts.get, parts))}


def main() -> int:
    try:
        values = settings(Project(Path.cwd(), variables_here(Path.cwd(), os.environ)))
    except RmqclusterError as error:
        sys.stderr.write(f"build: {error}\n")
        return int(error.exit_code)
    sys.stdout.writelines(f"export {name}={shlex.quote(value)}\n" for name, value in values.items())
    return 0


if __name__ == "__main__":
    sys.exit(main())
