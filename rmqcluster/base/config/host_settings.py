"""Finds the settings file of a member on a plain host, for its supervisor and for the commands that are typed there."""

from collections.abc import Mapping
from pathlib import Path

from rmqcluster.base.config import env_file, files, table
from rmqcluster.base.config.sources import BAD_LINES_SHOWN, Reader
from rmqcluster.errors import ConfigurationError

HOST_FILE = Path("/etc/rmqcluster/.env")
LOCAL_FILE = Path(".env")
CREDENTIAL = "rmqcluster.env"  # the unit's name for its copy of HOST_FILE
# In the environment, any of these means a cluster that need not be this host's.
_CHOOSE_A_CLUSTER = (
    table.REDIS_URL,
    table.REDIS_HOST,
    table.REDIS_PORT,
    table.REDIS_PASS,
    table.NODENAME,
    table.ERLANG_COOKIE,
    table.SERVERS,
    table.BUS_URL,
)


def settings_file(environ: Mapping[str, str]) -> Path:
    """Return the `.env` that a command reads: that of this host's member, unless the command has settings of its own.

    Raises ConfigurationError if the member's file is meant, and this user may not read it.
    """
    is_readable = True
    try:
        HOST_FILE.open("rb").close()
    except PermissionError:
        is_readable = False
    except OSError:
        return LOCAL_FILE
    if any(environ.get(name) for setting in _CHOOSE_A_CLUSTER for name in setting.names):
        return LOCAL_FILE
    local = Reader({}, LOCAL_FILE, lenient=True)
    if local.problems or any(map(table.is_known, local.values)):
        return LOCAL_FILE
    if not is_readable:
        raise ConfigurationError(f"this user may not read {HOST_FILE}, which has this host's settings; use sudo")
    return HOST_FILE


def handed_over(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the variables of the settings file that systemd has handed to this service, or none without one.

    Raises ConfigurationError if a line cannot be read.
    """
    directory = environ.get("CREDENTIALS_DIRECTORY")
    if not directory or not Path(directory, CREDENTIAL).exists():
        return {}
    parsed = env_file.parse(files.read_bytes(Path(directory, CREDENTIAL), env_file.BYTES_MAX), str(HOST_FILE))
    if bad_lines := parsed.bad_lines[:BAD_LINES_SHOWN]:
        raise ConfigurationError("\n".join(f"{HOST_FILE}: line {line.number} {line.problem}" for line in bad_lines))
    return parsed.values
