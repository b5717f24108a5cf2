"""The *agent*: the process at the far end of an ssh connection, which carries out requests on its host.

A request is begun only once it has arrived whole, and is finished even if the connection drops meanwhile. The agent
ends with its connection. `cli/hosts/agent.py` starts it.
"""

import os
import signal
import sys
from contextlib import ExitStack, suppress
from select import select

from rmqcluster.base.process import procfs
from rmqcluster.deploy.hosts import bootstrap, wire
from rmqcluster.deploy.hosts.machine import Machine
from rmqcluster.deploy.hosts.systemd import Systemd
from rmqcluster.errors import RmqclusterError


def answer(machine: Machine, line: bytes) -> bytes:
    """Carry out one request, and return the line with its result or its error."""
    method, *arguments = wire.decode(line)
    try:
        return wire.encode({"result": getattr(machine, method)(*arguments)})
    except (RmqclusterError, OSError) as error:
        return wire.encode({"error": str(error)})


def _next_request() -> bytes | None:
    """Read a whole line. Return None if the connection ends or falls silent first."""
    line = bytearray()
    while not line.endswith(b"\n"):
        if not select([0], [], [], wire.SILENCE_SECONDS)[0] or not (chunk := os.read(0, 65536)):
            return None
        line += chunk
    return bytes(line)


def _interrupt_command(call_id: str) -> None:
    """Interrupt the command that was started beside this connection, if it still runs. ssh forwards no signals."""
    for process in procfs.marked(f"{wire.CALL_VARIABLE}={call_id}")[:1]:
        with suppress(ProcessLookupError):
            os.kill(process.pid, signal.SIGINT)


def serve(machine_class: type[Machine], call_id: str) -> None:
    """Answer requests until the connection ends. `call_id` is the value of `wire.CALL_VARIABLE` in its commands."""
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    with ExitStack() as resources, suppress(BrokenPipeError):
        resources.callback(_interrupt_command, call_id)
        machine = machine_class(resources, Systemd())
        bootstrap.announce(bootstrap.READY)
        while request := _next_request():
            sys.stdout.buffer.write(answer(machine, request))
            sys.stdout.buffer.flush()
