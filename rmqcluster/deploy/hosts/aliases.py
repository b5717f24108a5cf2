"""Points the name of a member that has moved to its present host, with lines in `/etc/hosts`.

A RabbitMQ node cannot be renamed, so `rabbit@mq1` keeps that name on any host. A copy of this file runs at boot and
after each change of `/etc/hosts`, which other programs may replace. So it imports nothing of rmqcluster.
"""

import fcntl
import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

ADDED = " # rmqcluster: for a member that has moved"
DISABLED = "#rmqcluster# "


def with_aliases(text: str, aliases: Mapping[str, Sequence[str]]) -> str:
    """Return a hosts file in which these names have only these addresses. Without any, our changes are undone."""
    names = {name.lower() for name in aliases}
    present = text.removesuffix("\n").split("\n") if text else []
    lines = []
    for line in (line.removeprefix(DISABLED) for line in present if not line.rstrip().endswith(ADDED)):
        address, *hosts = line.partition("#")[0].split() or [""]
        others = [host for host in hosts if host.lower() not in names]
        if others == hosts:
            lines.append(line)
        else:
            lines.append(DISABLED + line)
            lines += [f"{address} {' '.join(others)}{ADDED}"] if others else []
    lines += [f"{address} {name}{ADDED}" for name in sorted(aliases) for address in aliases[name]]
    return text if lines == present else "".join(f"{line}\n" for line in lines)


def read(file: Path) -> dict[str, list[str]]:
    """Return the addresses in a file of aliases, by name. Each line has a name and then its addresses."""
    rows = map(str.split, file.read_text("utf-8").splitlines() if file.exists() else ())
    return {row[0]: row[1:] for row in rows if row}


def apply(file: Path, hosts_file: Path) -> None:
    """Bring the hosts file up to date. It is written in place, because it may be a link, a mount or have a label."""
    with hosts_file.open("rb") as reader:
        fcntl.flock(reader, fcntl.LOCK_EX)
        text = os.fsdecode(reader.read())
        # Merely opening it for writing would count as a change, and start this script again.
        if (wanted := with_aliases(text, read(file))) != text:
            with hosts_file.open("r+b") as writer:
                writer.write(os.fsencode(wanted))
                writer.truncate()
                os.fsync(writer.fileno())


if __name__ == "__main__":
    apply(Path(sys.argv[1]), Path(sys.argv[2]))
