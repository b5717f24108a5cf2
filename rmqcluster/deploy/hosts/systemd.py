"""Controls the services of the host on which it runs, and reads their journal."""

from pathlib import Path
from typing import Any

from rmqcluster.base.process import programs
from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.hosts.facts import UnitState
from rmqcluster.errors import CommandFailed

SECONDS = 700.0  # more than the longest clean stop that the settings allow


class Systemd:
    """The host's service manager. Its methods raise CommandFailed."""

    def is_present(self) -> bool:
        return Path("/run/systemd/system").is_dir()

    def states(self, *units: str) -> list[UnitState]:
        """Return the state of each unit. One that does not exist is inactive."""
        output = _run("systemctl", "show", "--property=ActiveState,InvocationID,NRestarts", *units)
        blocks = (dict(line.split("=", 1) for line in block.splitlines()) for block in output.strip().split("\n\n"))
        return [
            UnitState(block["ActiveState"], block.get("InvocationID", ""), int(block.get("NRestarts", 0)))
            for block in blocks
        ]

    def start(self, unit: str) -> None:
        """Start a unit from its present file, now and at every boot. If it fails, only its state shows that."""
        _run("systemctl", "enable", "--no-reload", unit)
        self.reload()
        programs.run(["systemctl", "reset-failed", unit], SECONDS)
        programs.run(["systemctl", "start", unit], SECONDS)

    def stop(self, unit: str) -> None:
        if not self.states(unit)[0].is_stopped:
            _run("systemctl", "stop", unit)

    def disable(self, unit: str) -> None:
        _run("systemctl", "disable", unit)

    def reload(self) -> None:
        _run("systemctl", "daemon-reload")

    def mask(self, unit: str) -> None:
        """Forbid starting a unit, from the next `start` of any other on."""
        _run("systemctl", "mask", "--no-reload", unit)

    def add_user(self, name: str, preferred_id: int) -> None:
        """Create a system user with a group of the same name, unless it exists. If the ID is taken, it gets another."""
        _run("systemd-sysusers", "--inline", f"u {name} {preferred_id}")

    def journal(self, unit: str, count: int | None, since: int, cursor: str) -> list[dict[str, Any]]:
        """Return a unit's entries after `cursor`, or else the last `count` of those since a Unix time."""
        selection = [f"--after-cursor={cursor}"] if cursor else [f"--lines={count}" if count else f"--since=@{since}"]
        output = _run("journalctl", f"--unit={unit}", "--output=json", "--output-fields=MESSAGE", "--all", *selection)
        entries = []
        for entry in map(parse_json, filter(None, output.split("\n"))):
            message = entry.get("MESSAGE") or ""  # a list of bytes, if it has control characters
            text = message if isinstance(message, str) else bytes(message).decode(errors="replace")
            entries.append({"at": int(entry["__REALTIME_TIMESTAMP"]) / 1e6, "text": text, "cursor": entry["__CURSOR"]})
        return [entry for entry in entries if entry["at"] >= since]


def waiting_for_mount(unit: str, directory: str) -> str:
    """Return the text of a member's unit that also requires the mount of this directory, if one is given."""
    if not directory:
        return unit
    return unit.replace("\nRequiresMountsFor=", f"\nRequiresMountsFor={quoted_path(directory)} ", 1)


def quoted_path(path: str) -> str:
    """Return a path as one item of a list in a unit."""
    escaped = path.replace("%", "%%").replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'


def _run(*argv: str) -> str:
    result = programs.run(argv, SECONDS)
    if result.code:
        raise CommandFailed(f"`{' '.join(argv)}` failed: {result.err.strip()}")
    return result.out
