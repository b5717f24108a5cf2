"""Names the services of ours that have failed on a host or keep exiting there, with the last lines of their log."""

from collections.abc import Iterator

from rmqcluster.base.text import printable
from rmqcluster.deploy.hosts import layout
from rmqcluster.deploy.hosts.facts import UnitState
from rmqcluster.deploy.hosts.fleet import HostFleet
from rmqcluster.errors import CommandFailed, PlatformUnavailable

LOG_LINES = 10  # about half of them are systemd's own


def exit_lines(fleet: HostFleet) -> Iterator[str]:
    """Yield the report for the hosts that have answered. It is empty if no service fails."""
    for name, facts in sorted(fleet.facts.items()):
        states = {layout.REDIS_UNIT: facts.redis, layout.UNIT: facts.member, layout.BACKUP_UNIT: facts.backup}
        for unit, state in states.items():
            is_deployed = unit in {*facts.files, *facts.redis_files, *facts.backup_files}
            if is_deployed and (fault := _fault(state)):
                yield f"{unit} on {name} {fault}. Its last words:"
                yield from (f"  | {printable(line, 400)}" for line in _last_lines(fleet, name, unit))


def _fault(unit: UnitState) -> str:
    if unit.state == "failed":
        return "has FAILED, and is not restarted"
    if unit.state == "activating" and unit.restarts > 1:
        return f"KEEPS EXITING, after {unit.restarts} restarts"
    return ""


def _last_lines(fleet: HostFleet, name: str, unit: str) -> list[str]:
    try:
        return [entry["text"] for entry in fleet.hosts[name].call("journal", unit, LOG_LINES)]
    except (CommandFailed, PlatformUnavailable) as error:
        return [f"(its log cannot be read: {error})"]
