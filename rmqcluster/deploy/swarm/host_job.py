"""What a job, which is a short-lived Swarm service, does with the Docker engine or the volumes of one host.

`down` and `clean` have to work on a stack of any release, so these actions are no requests (`deploy/remote.py`), which
the job's image would have to know. Instead, `command` puts this module's source on the job's command line, together
with that of its only import from rmqcluster. The function that is called there returns the job's exit code.
"""

import http.client
import inspect
import json
import os
import socket
import sys
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote

from rmqcluster.base.strict_json import parse_json

SOCKET = "/var/run/docker.sock"  # in the job's container
NODE_VARIABLE = "SWARM_NODE_ID"  # Swarm fills it in with the id of the node that runs the job
WRONG_ENGINE = 77  # exit code: the socket does not lead to this node's engine
NO_VOLUME = 66  # exit code: the volume does not exist
OTHER_VOLUME = 65  # exit code: the volume is not as it is declared
IN_USE = 75  # exit code: a container still uses a volume
ANSWER_SECONDS = 60.0


def command(action: Callable[..., int], *arguments: str) -> list[str]:
    """Return the command line that calls this function of this module."""
    parser_source = Path(inspect.getfile(parse_json)).read_text("utf-8")
    source = Path(__file__).read_text("utf-8").replace(f"from {parse_json.__module__} import parse_json", parser_source)
    return ["python3", "-I", "-c", source, action.__name__, *arguments]


class _Connection(http.client.HTTPConnection):
    """An HTTP connection to the Docker engine's Unix socket."""

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(ANSWER_SECONDS)
        self.sock.connect(SOCKET)


def _ask(method: str, path: str, body: object = None) -> tuple[int, Any]:
    """Send a request to the Docker engine, and return the HTTP status and the parsed body (None if it is not JSON)."""
    with closing(_Connection("localhost")) as connection:
        text = None if body is None else json.dumps(body)
        connection.request(method, path, text, {"Content-Type": "application/json"})
        response = connection.getresponse()
        with suppress(ValueError):
            return response.status, parse_json(response.read())
        return response.status, None


def beside_own_engine(*argv: str) -> int:
    """Replace this process with the command, provided that the socket leads to the engine that runs this job.

    A host may have several engines. Returns WRONG_ENGINE if it is another one, or if that cannot be told.
    """
    try:
        node = _ask("GET", "/info")[1]["Swarm"]["NodeID"]
    except (OSError, http.client.HTTPException, KeyError, TypeError):
        return WRONG_ENGINE
    if node and node == os.environ.get(NODE_VARIABLE):
        os.execvp(argv[0], argv)  # noqa: S606 - the job's own command
    return WRONG_ENGINE


def find_volume(name: str) -> int:
    """Return 0 if the volume exists on this host, NO_VOLUME if it does not, and 1 for any other answer."""
    status, _ = _ask("GET", f"/volumes/{quote(name, safe='')}")
    return {200: 0, 404: NO_VOLUME}.get(status, 1)


def find_labelled_volume(label: str) -> int:
    """Return 0 if a volume on this host has this label, NO_VOLUME if none has, and 1 for any other answer."""
    status, listing = _ask("GET", f"/volumes?filters={quote(json.dumps({'label': [label]}))}")
    if status != http.client.OK:
        return 1
    return 0 if listing["Volumes"] else NO_VOLUME


def check_unused(volume: str) -> int:
    """Return 0 if the volume exists on this host and no running container uses it, and 1 otherwise."""
    if find_volume(volume) != 0:
        return 1
    return int(_ask("GET", f"/containers/json?filters={quote(json.dumps({'volume': [volume]}))}") != (200, []))


def remove_volumes(label: str) -> int:
    """Remove this host's volumes with this label. Return 0 if none is left, IN_USE if one is busy, and otherwise 1."""
    status, listing = _ask("GET", f"/volumes?filters={quote(json.dumps({'label': [label]}))}")
    if status != http.client.OK:
        return 1
    names = [volume["Name"] for volume in listing["Volumes"] or ()]
    statuses = {_ask("DELETE", f"/volumes/{quote(name, safe='')}")[0] for name in names}
    if http.client.CONFLICT in statuses:
        return IN_USE
    return int(bool(statuses - {http.client.NO_CONTENT, http.client.NOT_FOUND}))


def end_drain(*containers: str) -> int:
    """End the drain of the workers in these containers, with a second SIGTERM. Swarm cannot shorten a grace period."""
    for container in containers:
        _ask("POST", f"/containers/{quote(container, safe='')}/kill?signal=SIGTERM")  # it may be gone by now
    return 0


def compare_volume(name: str, wanted_json: str) -> int:
    """Return 0 if the volume has the wanted Driver, Options and Labels, or else OTHER_VOLUME, NO_VOLUME or 1."""
    status, volume = _ask("GET", f"/volumes/{quote(name, safe='')}")
    if status != http.client.OK:
        return NO_VOLUME if status == http.client.NOT_FOUND else 1
    wanted = parse_json(wanted_json)
    if volume["Driver"].removesuffix(":latest") != wanted["Driver"].removesuffix(":latest"):
        return OTHER_VOLUME
    if volume["Driver"] != "local":  # only the host that created a plugin's volume knows its options
        return 0
    has_labels = wanted["Labels"].items() <= (volume.get("Labels") or {}).items()
    return 0 if has_labels and wanted["Options"] == (volume.get("Options") or {}) else OTHER_VOLUME


def run_in_container(container: str, *argv: str) -> int:
    """Run a command in another container of this host. Return 0 if it succeeds, and 1 otherwise."""
    _, created = _ask("POST", f"/containers/{container}/exec", {"Cmd": argv, "AttachStdout": True})
    _ask("POST", f"/exec/{created['Id']}/start", {})  # reading its output waits until the command has ended
    return int(_ask("GET", f"/exec/{created['Id']}/json")[1]["ExitCode"] != 0)


def print_encrypted(pad_file: str, *files: str) -> int:
    """Print the contents of the files, encrypted and in hex, stopping at the first file that is missing.

    The output goes to the job's log, so it is encrypted with the one-time pad in `pad_file`.
    """
    pad = bytes.fromhex(Path(pad_file).read_text("ascii"))
    content = b""
    with suppress(FileNotFoundError):
        for file in files:
            content += Path(file).read_bytes() + b"\n"
    sys.stdout.write(xor(content.ljust(len(pad)), pad).hex() + "\n")
    return 0


def xor(content: bytes, pad: bytes) -> bytes:
    """Encrypt or decrypt the content with a one-time pad. Raises ValueError unless both have the same length."""
    return bytes(content_byte ^ pad_byte for content_byte, pad_byte in zip(content, pad, strict=True))


if __name__ == "__main__":
    sys.exit(globals()[sys.argv[1]](*sys.argv[2:]))
