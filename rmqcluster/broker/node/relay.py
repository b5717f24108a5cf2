"""Exchanges binary packets with processes in brokers, for more data than an expression's answer can hold.

A small Erlang VM (`erlang/relay.erl`) passes them on over its own link to each broker, so they never burden the links
between brokers. It ends when its socket closes, even if the command is killed, and the processes learn of that.
"""

import os
import select
import socket
import struct
import subprocess
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.base.text import printable
from rmqcluster.broker.conf.distribution import TOOL_ARGUMENTS
from rmqcluster.broker.conf.env import tool_environment
from rmqcluster.broker.erlang import evaluator, function
from rmqcluster.broker.version import find_scripts
from rmqcluster.errors import BrokerUnavailable, ConfigurationError

SILENCE_SECONDS = 120.0
EXIT_SECONDS = 2.0  # how long the VM may take to say why it has ended
_RELAY = function("relay")
_LENGTH = struct.Struct(">I")


class Packet(NamedTuple):
    node: str
    data: memoryview
    is_last: bool  # The node's process has ended, and `data` says why.


class Relay:
    """The connections to one new process on each of some nodes.

    The first packet for a node is the expression that its process evaluates, in which `Relay` is the pid to answer. The
    first node lends the VM its name, so it has to answer before others are added.

    Methods raise BrokerUnavailable if the VM has ended. Close it after use.
    """

    def __init__(self, settings: Settings, inherited: Mapping[str, str], cookie: Secret) -> None:
        scripts = find_scripts(inherited, settings.rabbitmq_dir)
        with ExitStack() as stack:
            home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="rmqcluster-")))
            self._output = stack.enter_context(tempfile.TemporaryFile())
            self._socket, far_end = socket.socketpair()
            stack.enter_context(self._socket).settimeout(SILENCE_SECONDS)
            environment = tool_environment(settings, scripts.first_on_path(inherited))
            environment |= {"HOME": str(home), "RMQCLUSTER_RELAY": str(far_end.fileno())}
            # The cookie's file has no name, so a killed command cannot leave it behind.
            with far_end, tempfile.TemporaryFile() as cookie_file:
                os.pwrite(cookie_file.fileno(), cookie.value.encode(), 0)
                (home / ".erlang.cookie").symlink_to(f"/dev/fd/{cookie_file.fileno()}")
                self._vm = self._start(settings.host, environment, [far_end.fileno(), cookie_file.fileno()])
            stack.callback(self._vm.wait)
            stack.callback(self._vm.kill)
            self.close = stack.pop_all().close

    def _start(self, host: str, environment: Mapping[str, str], descriptors: list[int]) -> "subprocess.Popen[bytes]":
        try:
            return subprocess.Popen(
                evaluator(host, environment.get(TOOL_ARGUMENTS, ""), _RELAY),
                env=environment,
                cwd="/",
                stdin=subprocess.DEVNULL,
                stdout=self._output,
                stderr=self._output,
                pass_fds=descriptors,
                start_new_session=True,  # Ctrl-C would open Erlang's menu.
            )
        except OSError as error:
            raise ConfigurationError(f"erl cannot be started: {error.strerror}. Type this on a member") from error

    def send(self, node: str, *parts: bytes | memoryview) -> None:
        """Send the parts as one packet."""
        name = node.encode()
        head = _LENGTH.pack(1 + len(name) + sum(map(len, parts))) + bytes([len(name)]) + name
        try:
            for part in (head, *parts):
                self._socket.sendall(part)
        except OSError as error:
            raise self._lost(error) from error

    def receive(self, seconds: float) -> Packet | None:
        """Return the next packet from any node, or None if none comes within `seconds`."""
        waiting = select.poll()
        waiting.register(self._socket, select.POLLIN)
        if not waiting.poll(1000 * max(0.0, seconds)):
            return None
        packet = self._read(_LENGTH.unpack(self._read(_LENGTH.size))[0])
        end = 1 + packet[0]
        return Packet(str(packet[1:end], "utf-8"), packet[end + 1 :], is_last=bool(packet[end]))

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
            return BrokerUnavailable(f"the Erlang VM of this connection has been silent for {SILENCE_SECONDS:g} s")
        try:
            self._vm.wait(EXIT_SECONDS)
        except subprocess.TimeoutExpired:
            self._vm.kill()
        self._output.seek(0)
        reason = " ".join(self._output.read().decode(errors="replace").split())[:400]
        return BrokerUnavailable(printable(reason) or "the Erlang VM of this connection has ended")
