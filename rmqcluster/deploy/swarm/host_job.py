"""What a job does on one host of the Swarm.

Its source is the job's command, with that of its one import from us: the job's image may be of any earlier release.
"""

import http.client
import inspect
import json
import os
import socket
import sys
from contextlib import closing, suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote

from rmqcluster.base.strict_json import parse_json

SOCKET = "/var/run/docker.sock"  # in the job's container
NODE_VARIABLE = "SWARM_NODE_ID"
WRONG_ENGINE = 77
NO_VOLUME = 66
ANSWER_SECONDS = 60.0


def command(*arguments: str) -> list[str]:
    """The command that calls a function of this module: its name, then its arguments."""
    parser = Path(inspect.getfile(parse_json)).read_text("utf-8")
    source = Path(__file__).read_text("utf-8").replace(f"from {parse_json.__module__} import parse_json", parser)
    return ["python3", "-I", "-c", source, *arguments]


class _Connection(http.client.HTTPConnection):
    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(ANSWER_SECONDS)
        self.sock.connect(SOCKET)


def _ask(method: str, path: str, body: object = None) -> tuple[int, Any]:
    """The status, and the answer if it is JSON."""
    with closing(_Connection("localhost")) as connection:
        text = None if body is None else json.dumps(body)
        connection.request(method, path, text, {"Content-Type": "application/json"})
        response = connection.getresponse()
        with suppress(ValueError):
            return response.status, parse_json(response.read())
        return response.status, None


def beside_own_engine(*argv: str) -> int:
    """Become this command if the socket leads to the engine that runs the job. A host may have several."""
    try:
        node = _ask("GET", "/info")[1]["Swarm"]["NodeID"]
    except (OSError, http.client.HTTPException, KeyError, TypeError):
        return WRONG_ENGINE
    if node and node == os.environ.get(NODE_VARIABLE):
        os.execvp(argv[0], argv)  # noqa: S606 - the job's own command
    return WRONG_ENGINE


def find_volume(name: str) -> int:
    status, _ = _ask("GET", f"/volumes/{quote(name, safe='')}")
    return {200: 0, 404: NO_VOLUME}.get(status, 1)


def run_in_container(container: str, *argv: str) -> int:
    _, created = _ask("POST", f"/containers/{container}/exec", {"Cmd": argv, "AttachStdout": True})
    _ask("POST", f"/exec/{created['Id']}/start", {})  # its output ends when it does
    return int(_ask("GET", f"/exec/{created['Id']}/json")[1]["ExitCode"] != 0)


def print_encrypted(pad_file: str, *files: str) -> int:
    """Print the files up to the first that is missing. The output is a log, so a one-time pad hides them."""
    pad = bytes.fromhex(Path(pad_file).read_text("ascii"))
    content = b""
    with suppress(FileNotFoundError):
        for file in files:
            content += Path(file).read_bytes() + b"\n"
    sys.stdout.write(xor(content.ljust(len(pad)), pad).hex() + "\n")
    return 0


def xor(content: bytes, pad: bytes) -> bytes:
    """Raises ValueError unless both have the same length."""
    return bytes(left ^ right for left, right in zip(content, pad, strict=True))


if __name__ == "__main__":
    sys.exit(globals()[sys.argv[1]](*sys.argv[2:]))
