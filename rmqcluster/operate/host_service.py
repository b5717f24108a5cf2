"""Checks what would keep the systemd service of this host's member from starting, or restart it at a bad time."""

import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from rmqcluster.base.config import env_file, files, host_settings, parse, table
from rmqcluster.base.config.systemd_syntax import disagreements
from rmqcluster.base.process import programs
from rmqcluster.base.process.privileges import BROKER_USER
from rmqcluster.deploy.hosts.layout import MEMBER_FILES, NEEDRESTART, NEEDRESTART_LINE
from rmqcluster.errors import ConfigurationError

UNIT = "rmqcluster.service"
HIDDEN = ("/home", "/root", "/run/user")  # the directories that the unit's ProtectHome hides from the service
SYSTEMD_RUNS = Path("/run/systemd/system")
NEEDRESTART_FILE = Path(MEMBER_FILES[NEEDRESTART].path)
SYSTEMCTL_SECONDS = 30


@dataclass(frozen=True, slots=True)
class HostService:
    """The member's unit with its drop-ins. The defaults describe the unit that `systemd-unit` prints."""

    user: str = BROKER_USER
    hides_homes: bool = True
    parses_settings: bool = False  # systemd parses the settings file, as in the units of earlier releases


def loaded_service() -> HostService | None:
    """Return the unit that systemd has loaded, or ours if it has none. Return None on a machine without systemd.

    Raises ConfigurationError if systemd does not answer.
    """
    if not SYSTEMD_RUNS.is_dir():
        return None
    argv = ["systemctl", "show", "--property=LoadState,User,ProtectHome,EnvironmentFiles", UNIT]
    try:
        answer = programs.run(argv, SYSTEMCTL_SECONDS)
    except OSError as error:
        raise ConfigurationError(f"systemctl cannot be started ({error.strerror}); put it on PATH") from None
    if answer.code != 0:
        raise ConfigurationError(f"systemd did not describe {UNIT} ({answer.err.strip()}); try again as root")
    lines = answer.out.splitlines()
    if "LoadState=loaded" not in lines:
        return HostService()
    return HostService(
        user=next((line.removeprefix("User=") for line in lines if line.startswith("User=")), ""),
        hides_homes="ProtectHome=yes" in lines,
        parses_settings=any(line.startswith(f"EnvironmentFiles={host_settings.HOST_FILE} ") for line in lines),
    )


def misread_lines(service: HostService) -> list[str]:
    """Describe the lines of the settings file that this unit reads differently. Raises ConfigurationError."""
    if not service.parses_settings:
        return []
    path = host_settings.HOST_FILE
    return disagreements(files.read_bytes(path, env_file.BYTES_MAX), str(path))


def files_out_of_reach(service: HostService, variables: Mapping[str, str]) -> Iterator[str]:
    """Yield a problem for each file in the settings that the service could not open. Call it as the broker's user."""
    for name, text in sorted(variables.items()):
        is_secret_file = name.endswith("_FILE") and table.is_known(name) and name not in table.ROWS
        if not (is_secret_file or (name in table.ROWS and table.ROWS[name].parse is parse.absolute_path)):
            continue
        if is_secret_file and not Path(text).is_absolute():
            yield f"{name}: the service does not start in this directory; give the whole path of {text}"
        elif service.hides_homes and any(map(Path(os.path.realpath(text)).is_relative_to, HIDDEN)):
            yield f"{name}: the service cannot see home directories; move {text} elsewhere"
        elif is_secret_file and service.user == BROKER_USER and not os.access(text, os.R_OK):
            yield f"{name}: the service runs as {BROKER_USER}, who cannot read {text}; make that user its owner"


def restart_warnings() -> list[str]:
    """Warn if needrestart is installed, and was not told to leave the member alone."""
    directory = NEEDRESTART_FILE.parent
    if not directory.is_dir():
        return []
    for path in directory.parent.rglob("*.conf"):
        with suppress(ConfigurationError):
            if b"rmqcluster" in files.read_bytes(path):
                return []
    fix = f"echo '{NEEDRESTART_LINE}' > {NEEDRESTART_FILE}"
    return [f"needrestart may restart all members at once after an upgrade of a library. Type:  {fix}"]
