"""Adds a step to RabbitMQ's boot that keeps the replicas of deleted queues from starting.

`erlang/stale/rmqcluster_stale.erl` has the step. It cannot be a check of the files before the boot, because it needs
the other members' answers, nor part of the janitor, which is loaded only after the replicas have started.

The same script loads `erlang/queue_types/` and `erlang/gate/`, which have to be in place before the first client.
"""

from pathlib import Path

from rmqcluster.base.atomic import write_file
from rmqcluster.broker.erlang import called, function
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.cluster.core.records import Boot
from rmqcluster.cluster.core.versions import BOOT_STEP

# Only what is in ERL_AFLAGS runs before RabbitMQ does. The broker's helper nodes inherit that variable, so the script
# is named on the command line, which they do not get.
_RUN_SCRIPT = "[file:script(Script)||{ok,[[Script]]}<-[init:get_argument(rmqcluster_boot_step)]]"
FLAGS = f"-eval {_RUN_SCRIPT}"
_STEPS = Modules("rmqcluster_stale", "rmqcluster_queue_types", "rmqcluster_site")
_SCRIPT = called(function("stale/install"), f"fun() -> {_STEPS.run('ok')} end", f"[{', '.join(_STEPS.names)}]")


def write(directory: Path, boot: Boot, version: str | None) -> list[str]:
    """Write the step's script into `directory`, and return the arguments with which a broker that has FLAGS runs it.

    There are none for an old or unknown version, or during an adoption, which changes no data. Raises OSError.
    """
    if not BOOT_STEP.works_on(version) or boot.adopting:
        return []
    script = directory / "boot_step.script"
    write_file(script, f"{_SCRIPT}.\n".encode())
    return ["-rmqcluster_boot_step", str(script)]
