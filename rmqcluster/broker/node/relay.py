"""Exchanges binary packets with a process in a broker, for more data than an expression's answer can hold.

A small Erlang VM (`erlang/relay.erl`) passes them on over its own link to that broker, so they never burden the links
between brokers. It ends when its socket closes, even if the command is killed, and the broker's process learns of that.
"""

import socket
import struct
import subprocess
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.base.text import printable
from rmqcluster.broker.conf.distribution import TOOL_ARGUMENTS
from rmqcluster.broker.conf.env import tool_environment
from rmqcluster.broker.erlang import evaluator, function
from rmqcluster.broker.node.files import write_cookie
from rmqcluster.broker.version import find_scripts
from rmqcluster.errors import BrokerUnavailable, ConfigurationError

SILENCE_SECONDS = 120.0
EXIT_SECONDS = 2.0  # how long the VM may take to say why it has ended
_RELAY = function("relay")
_LENGTH = struct.Struct(">I")


class Relay:
    """The connection to a new process on `node` that evaluates `expression`, in which `Relay` is the pid to answer.

    Methods raise BrokerUnavailable if that process or its broker has ended, or is silent. Close it after use.
    """

    def __init__(
        self, settings: Settings, inherited: Mapping[str, str], cookie: Secret, node: str, expression: str
    ) -> None:
        self.node = node
        scripts = find_scripts(inherited, settings.rabbitmq_dir)
        with ExitStack() as stack:
            home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="rmqcluster-")))
            write_cookie(home, cookie)
            self._output = stack.enter_context(tempfile.TemporaryFile())
            self._socket, far_end = socket.socketpair()
            stack.enter_context(self._socket).settimeout(SILENCE_SECONDS)
            environment = tool_environment(settings, scripts.first_on_path(inherited))
            environment |= {"HOME": str(home), "RABBITMQ_NODENAME": node, "RMQCLUSTER_RELAY": str(far_end.fileno())}
            with far_end:
                self._vm = self._start(settings.host, environment, far_end.fileno())
            stack.callback(self._vm.wait)
            stack.callback(self._vm.kill)
            self.send(expression.encode())
            self.close = stack.pop_all().close

    def _start(self, host: str, environment: Mapping[str, str], descriptor: int) -> "subprocess.Popen[bytes]":
        try:
            return subprocess.Popen(
                evaluator(host, environment.get(TOOL_ARGUMENTS, ""), _RELAY),
                env=environment,
                cwd="/",
                stdin=subprocess.DEVNULL,
                stdout=self._output,
                stderr=self._output,
                pass_fds=[descriptor],
                start_new_session=True,  # Ctrl-C would open Erlang's menu.
            )
        except OSError as error:
            raise ConfigurationError(f"erl cannot be started: {error.strerror}. Type this on a member") from error

    def send(self, *parts: bytes | memoryview) -> None:
        """Send the parts as one packet."""
        try:
            for part in (_LENGTH.pack(sum(map(len, parts))), *parts):
                self._socket.sendall(part)
        except OSError as error:
            raise self._lost(error) from error

    def receive(self) -> memoryview:
        """Wait for the next packet, and return it."""
        return self._read(_LENGTH.unpack(self._read(_LENGTH.size))[0])

    def _read(self, size: int) -> memoryview:
        data = memoryview(bytearray(size))
        filled = 0
        try:
            while filled < size:
                if not (received := self._socket.recv_into(data[filled:])):
                    raise ConnectionResetError
                filled += received
        except OSError as error:
            raise self._lost(error) from error
        return data

    def _lost(self, error: OSError) -> BrokerUnavailable:
        if isinstance(error, TimeoutError):
            return BrokerUnavailable(f"{self.node} has been silent for {SILENCE_SECONDS:g} s")
        try:
            self._vm.wait(EXIT_SECONDS)
        except subprocess.TimeoutExpired:
            self._vm.kill()
        self._output.seek(0)
        reason = " ".join(self._output.read().decode(errors="replace").split())[:400]
        return BrokerUnavailable(printable(reason) or f"the connection to {self.node} was lost")
