"""How a request reaches the rmqcluster on another host, or in a container.

A request is a frozen dataclass. It travels in an *envelope* to the one entry point, `MODULE`, which has the table of
their handlers. `docker exec`, ssh or a Swarm job starts that program in one of two ways:

- Without an argument, it exchanges frames with the operator's command (`operate/framing.py`).
- With the envelope as its argument, it runs as a *job*, which needs no input and can be followed in a log. It prints a
  line for each note, and then the answer as JSON, or else the error. Nothing in such a request may be secret.

A new kind of request or a new field needs no new VERSION, because a release refuses whatever it does not know.
"""

import json
import sys
from collections.abc import Callable, Mapping
from dataclasses import fields
from typing import Any, ClassVar, Protocol

from rmqcluster.base.commands import Here
from rmqcluster.base.text import Say
from rmqcluster.errors import ExitCode, RmqclusterError

MODULE = "rmqcluster.operate.targets.requests"
VERSION = 1  # the version of the format of the envelope and the frames


class JobRequest(Protocol):
    """A request that runs as a job."""

    KIND: ClassVar[str]  # what the envelope calls it


def envelope(kind: str, request: Any) -> dict[str, Any]:
    """Return the JSON object that carries the request.

    Fields that have their default are left out, so that a release which lacks one can still answer. "command" says how
    the operator calls rmqcluster, so that the advice in the answer can be pasted into the operator's shell.
    """
    values = ((field, getattr(request, field.name)) for field in fields(request))
    given_fields = {field.name: value for field, value in values if value != field.default}
    return {"version": VERSION, "command": Here.shell.prefix, "kind": kind, "fields": given_fields}


def job_arguments(request: JobRequest) -> list[str]:
    """Return the arguments with which Python handles the request as a job."""
    return ["-m", MODULE, json.dumps(envelope(request.KIND, request))]


def serve_job(respond: Callable[[Say], Mapping[str, Any]]) -> int:
    """Print the notes and the answer of `respond`, or its error, and return the job's exit code."""

    def say(line: str) -> None:
        sys.stdout.write(f"{line}\n")
        sys.stdout.flush()

    try:
        say(json.dumps(respond(say)))
    except (RmqclusterError, OSError, ValueError) as error:
        say(" ".join(str(error).split()))
        return ExitCode.DEGRADED
    return ExitCode.OK
