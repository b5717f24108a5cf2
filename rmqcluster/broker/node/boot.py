"""Starts and signals this member's RabbitMQ process, and tracks its phase: down, starting, ready or stopping.

Nothing here waits for the broker. The supervisor's loop calls `on_notify` with the broker's sd_notify messages,
`on_readable` when it has written output, and `on_exit` with its exit status. The phase changes only through these
events, `start` and our own signals, so reading it costs nothing.
"""

import re
import shutil
import signal
import socket
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

from rmqcluster.base.config.settings import Settings
from rmqcluster.base.process.children import Child
from rmqcluster.base.process.procfs import cpu_seconds, disk_bytes
from rmqcluster.broker.account import monitor_password
from rmqcluster.broker.conf import distribution, first_account, sni
from rmqcluster.broker.conf import generated as conf
from rmqcluster.broker.conf.env import broker_environment
from rmqcluster.broker.conf.operator_conf import ConfSetting, place_in_words
from rmqcluster.broker.node import boot_step, site_gate
from rmqcluster.broker.node.boot_progress import BootEvidence, BootProgress, StopProgress
from rmqcluster.broker.node.output import OutputPipe
from rmqcluster.broker.node.reason import damaged_file, explain, progress, tells_of_membership, tells_of_shortage
from rmqcluster.broker.node.unclean_stop import UncleanMark
from rmqcluster.broker.version import Scripts
from rmqcluster.cluster.core.model import BrokerPhase, BrokerState, Exit, Purpose
from rmqcluster.cluster.core.records import Boot
from rmqcluster.errors import CommandFailed, ConfigurationError, RmqclusterError

STABLE_SECONDS = 60.0  # once a broker has been ready for this long, its earlier exits are forgotten
SHORTAGE_SECONDS = 120.0  # for this long, the broker's failure to create a file can explain a missing write-ahead log
_EXITS_KEPT = 20
_EPMD_ANSWER_SECONDS = 0.2
_MAINTENANCE = re.compile(r"> Marked this node as (?:undergoing|back from) maintenance")


class RabbitProcess:
    """The broker process across all its boots. It implements the supervisor's `BrokerProcess` protocol.

    `inherited` is the environment from which the broker's is derived, and `forward` gets each line of its output.
    `notify_socket` is the path of the datagram socket on which the loop receives its sd_notify messages.
    `close_sockets` makes the running broker close its connections, and is used only by `abort`.

    `on_membership_hint` is called when the output reports that another node came or went, or that maintenance began or
    ended. It runs on the loop, and must not block. It is only a hint to ask the brokers again.
    """

    def __init__(
        self,
        settings: Settings,
        spawn: Callable[..., Child],
        scripts: Scripts,
        *,
        inherited: Mapping[str, str],
        monotonic: Callable[[], float],
        conf_directory: Path,
        forward: Callable[[str], None],
        notify_socket: str | None = None,
        on_membership_hint: Callable[[], None] = lambda: None,
        close_sockets: Callable[[], None] = lambda: None,
    ) -> None:
        self._close_sockets = close_sockets
        self._settings = settings
        self._spawn = spawn
        self.scripts = scripts  # may be replaced while the broker is down
        self._inherited = inherited
        self._monotonic = monotonic
        self._conf_directory = conf_directory
        self._notify_socket = notify_socket
        self._forward = forward
        self._on_membership_hint = on_membership_hint
        self.output = OutputPipe(self._on_line)
        self._child: Child | None = None
        self._epmd: Child | None = None
        self._epmd_trouble = ""
        self._boot: Boot | None = None  # how the broker was last started
        self._operator_settings: tuple[ConfSetting, ...] = ()
        self._phase = BrokerPhase.DOWN
        self._since = monotonic()  # when the current phase began
        self._asked_to_end = False  # we have signalled this boot, so its exit is expected
        self._was_ready = False
        self._was_killed = False
        self._starved_at: float | None = None  # when it last logged a lack of space, inodes, quota or descriptors
        self._progress = BootProgress()
        self._stop_progress = StopProgress()
        self._unclean_mark = UncleanMark(settings.paths.mnesia_base, settings.node)
        self._was_killed_before = False
        self._exits: tuple[Exit, ...] = ()

    @property
    def pid(self) -> int | None:
        """The broker's process id, or None once `on_exit` has been told of its exit."""
        return self._child.pid if self._child is not None else None

    def start(self, boot: Boot) -> None:
        """Write the broker's configuration, and start it.

        If that fails, as on a full disk, the failure is recorded as an unexpected exit. The rules then back off and try
        again.
        """
        assert self._child is None, "the broker is already running"
        password = monitor_password(self._settings.cookie)
        configuration = conf.render(boot, self.scripts.version, self._settings, password)
        self.output.tail.clear()
        if self._boot is not None and self._boot.purpose is Purpose.DATA and boot.purpose is Purpose.JOIN:
            self._exits = ()  # the member starts over without its old data, so the earlier exits no longer matter
        self._boot = boot
        self._progress = BootProgress()
        self._stop_progress = StopProgress()
        self._asked_to_end = self._was_ready = False
        self._was_killed = False
        self._was_killed_before = boot.purpose is Purpose.DATA and self._unclean_mark.is_set()
        self._starved_at = None
        try:
            self._operator_settings = conf.write(
                self._conf_directory, self._settings, configuration, self.scripts.version
            )
            first_account.write(self._conf_directory, self._settings, boot, self._operator_settings)
            inherited = self.scripts.first_on_path(self._inherited)
            environment = broker_environment(self._settings, inherited, self._conf_directory, self._notify_socket)
            environment |= sni.write(self._conf_directory, self._settings, self.scripts)
            environment |= site_gate.environment(self._settings, boot)
            environment["ERL_AFLAGS"] += f" {boot_step.FLAGS}"
            step_arguments = boot_step.write(self._conf_directory, boot, self.scripts.version)
            self._start_epmd(environment)
            self._child = self._spawn(
                # The flags for distribution go on the command line. In ERL_AFLAGS, the helper node that the
                # broker starts for peer discovery would get them twice.
                [
                    self.scripts.path("rabbitmq-server"),
                    *distribution.for_broker(self._settings.tls, self._conf_directory),
                    *step_arguments,
                ],
                env=environment,
                cwd=self._settings.paths.mnesia_base,
                stdout=self.output.write_end,
                stderr=self.output.write_end,
            )
        except (RmqclusterError, OSError) as error:
            is_misconfigured = isinstance(error, ConfigurationError)
            self._record_exit(None, f"the broker could not be started: {error}", configuration=is_misconfigured)
            return
        evidence = BootEvidence(self._child.pid, self._settings.paths.mnesia_base / self._settings.node)
        self._progress = BootProgress(self._monotonic(), evidence)
        self._enter(BrokerPhase.STARTING)

    def terminate(self) -> None:
        """Send SIGTERM, which shuts the broker down cleanly in any phase."""
        self._end(signal.SIGTERM)
        self._measure_stop()

    def kill(self) -> None:
        self._end(signal.SIGKILL)
        self._was_killed = True

    def abort(self) -> None:
        """Make the broker close its sockets, and then kill it. Both happen on another thread.

        SIGKILL alone is not enough: while one of the broker's threads waits for a disk, the kernel keeps its sockets
        open.
        """
        if self._child is None:
            return
        _signal_after(self._close_sockets, self._child, signal.SIGKILL)
        self._asked_to_end = True
        self._was_killed = True
        self._enter(BrokerPhase.STOPPING)

    def on_notify(self, fields: Mapping[str, str]) -> None:
        """Update the phase from one sd_notify message.

        After `stop_app` the broker reports "Standing by". It then runs without serving, which counts as starting.
        """
        if self._child is None or self._phase is BrokerPhase.DOWN or self._asked_to_end:
            return
        if fields.get("READY") == "1":
            self._was_ready = True
            self.output.tail.clear()  # the output of a successful boot cannot explain a later exit
            self._enter(BrokerPhase.READY)
            self._leave_founding_vhost()
            self._unclean_mark.set()
        elif fields.get("STOPPING") == "1":
            self._enter(BrokerPhase.STOPPING)
        elif self._phase is BrokerPhase.READY and fields.get("STATUS", "").startswith("Standing by"):
            self._enter(BrokerPhase.STARTING)

    def output_fileno(self) -> int:
        """Return the descriptor that becomes readable when the broker writes output. It is the same for all boots."""
        return self.output.fileno()

    def on_readable(self) -> None:
        self.output.on_readable()

    def _on_line(self, line: str) -> None:
        """Forward a line of the broker's output, and note what it says about the boot, the disk or the peers."""
        self._forward(line)
        if self._phase is BrokerPhase.STARTING:
            self._progress.hear(line, self._monotonic())
        if tells_of_shortage(line):
            self._starved_at = self._monotonic()
        if tells_of_membership(line) or _MAINTENANCE.search(line):
            self._on_membership_hint()

    def on_exit(self, status: int | None) -> None:
        """Handle the broker's exit. If we did not ask for it, record it with the reason that its output gives."""
        self.output.on_readable()
        self._forget_old_exits()
        if not self._asked_to_end:
            lines = self.output.tail.lines()
            ports = self._port_names()
            reason, is_misconfigured = explain(lines, status, ports, was_ready=self._was_ready)
            where_configured = place_in_words(self._operator_settings, reason) if is_misconfigured else ""
            damage = "" if self._was_ready else damaged_file(lines, status)
            self._record_exit(status, reason + where_configured, is_misconfigured, damage)
        if status == 0:
            self._unclean_mark.clear()
        self._child = None
        self._enter(BrokerPhase.DOWN)

    def state(self) -> BrokerState:
        self._forget_old_exits()
        self._measure_stop()
        boot = self._boot
        waits_for = self.waits_for()
        is_booting = self._phase is BrokerPhase.STARTING and not self._was_ready
        measured = self._progress.measure(self._settings.node, self._monotonic()) if is_booting else None
        return BrokerState(
            phase=self._phase,
            since=self._since,
            purpose=boot.purpose if boot else None,
            target=boot.target if boot else None,
            cluster_id=boot.cluster_id if boot else None,
            exits=self._exits,
            version=self.scripts.version,
            was_ready=self._was_ready,
            waits_for=waits_for,
            was_killed=self._was_killed,
            progressed_at=self._progress.at,
            was_starved=self._was_starved(),
            boot=None if waits_for else measured,  # a broker that waits for its peers is not recovering
            stop_progressed_at=self._stop_progress.at,
            was_killed_before=self._was_killed_before,
        )

    def _measure_stop(self) -> None:
        """Measure the work of a broker that is shutting down."""
        if self._phase is BrokerPhase.STOPPING and self.pid is not None and not self._was_killed:
            with suppress(OSError):  # without a free descriptor, the next measurement covers this time too
                self._stop_progress.measure(self._monotonic(), cpu_seconds(self.pid), disk_bytes(self.pid))

    def _was_starved(self) -> bool:
        """Tell whether the broker lacked the resources for a file lately, or shortly before it exited."""
        until = self._since if self._phase is BrokerPhase.DOWN else self._monotonic()
        return self._starved_at is not None and until - self._starved_at < SHORTAGE_SECONDS

    def waits_for(self) -> str:
        """Describe what a starting broker is waiting for, or return "" if that is unknown.

        A broker logs nothing while it waits for epmd, so our own finding about epmd is the fallback.
        """
        if self._phase is not BrokerPhase.STARTING:
            return ""
        return progress(self.output.tail.lines()) or self._epmd_trouble

    def close(self) -> None:
        """Stop the epmd that we started, and close the output pipe. Call this once the broker is down."""
        if self._epmd is not None and self._epmd.exit_status is None:
            self._epmd.signal(signal.SIGTERM)
        self.output.close()

    def _end(self, signal_number: signal.Signals) -> None:
        """Send the broker a signal that ends it, if it runs."""
        if self._child is None:
            return
        self._asked_to_end = True
        # Unlike `_enter`, this restarts the phase's clock for every signal.
        self._phase = BrokerPhase.STOPPING
        self._since = self._monotonic()
        self._child.signal(signal_number)

    def _record_exit(self, status: int | None, reason: str, configuration: bool, damage: str = "") -> None:
        """Remember an unexpected exit. `configuration` says that it will recur until the operator changes a file."""
        new_exit = Exit(status=status, reason=reason, configuration=configuration, at=self._monotonic(), damage=damage)
        self._exits = (*self._exits, new_exit)[-_EXITS_KEPT:]

    def _enter(self, phase: BrokerPhase) -> None:
        if phase is not self._phase:
            self._phase = phase
            self._since = self._monotonic()

    def _forget_old_exits(self) -> None:
        if self._phase is BrokerPhase.READY and self._monotonic() - self._since >= STABLE_SECONDS:
            self._exits = ()

    def _leave_founding_vhost(self) -> None:
        """Remove the founding's placeholder default vhost from the configuration file, once the broker has booted.

        RabbitMQ reads that file again if its application restarts, and must then get the final default.
        """
        try:
            conf.leave_founding_vhost(self._conf_directory)
            first_account.withdraw(self._conf_directory)
        except OSError as error:
            self.output.tell(f"its configuration could not be written; restart it after the founding: {error}")

    def _port_names(self) -> dict[int, str]:
        """Return the name of each of the broker's ports, for the explanation of an exit."""
        settings = self._settings
        tls_ports = {settings.tls.amqp_port: "AMQPS", settings.tls.management_port: "management over TLS"}
        return tls_ports | {settings.amqp_port: "AMQP", settings.management_port: "management"}

    def _start_epmd(self, environment: Mapping[str, str]) -> None:
        """Start epmd as our own child, unless its port is taken.

        The epmd that RabbitMQ starts would be a daemon that outlives the supervisor. If ours cannot be started, that is
        only reported, because RabbitMQ then tries to start its own.
        """
        self._epmd_trouble = ""
        if self._epmd is not None and self._epmd.exit_status is None:
            return
        port = self._settings.epmd_port
        answers = _epmd_answers(port)
        if answers is False:
            self._epmd_trouble = f"port {port} (ERL_EPMD_PORT) is in use by a process that is not epmd"
        if answers is not None:
            return
        program = shutil.which("epmd", path=environment["PATH"])
        if program is None:
            return  # RabbitMQ finds the one of its own Erlang and starts it
        variables = ("PATH", "LANG", "ERL_EPMD_PORT", "ERL_EPMD_ADDRESS", "ERL_EPMD_RELAXED_COMMAND_CHECK")
        try:
            self._epmd = self._spawn(
                [program],
                env={name: environment[name] for name in variables if name in environment},
                stdout=self.output.write_end,
                stderr=self.output.write_end,
            )
        except (CommandFailed, OSError) as error:
            self._epmd_trouble = f"epmd could not be started: {error}"
            self.output.tell(self._epmd_trouble)


def _epmd_answers(port: int) -> bool | None:
    """Tell whether the process on this local port answers epmd's NAMES request. Returns None if the port is free."""
    try:
        connection = socket.create_connection(("127.0.0.1", port), timeout=_EPMD_ANSWER_SECONDS)
    except OSError:
        return None
    with connection:
        try:
            connection.sendall(b"\x00\x01n")
            return connection.recv(4) == port.to_bytes(4, "big")
        except OSError:
            return False


def _signal_after(prepare: Callable[[], None], child: Child, signal_number: signal.Signals) -> None:
    """Call `prepare` on another thread, and then send the signal, even if that call has failed."""

    def prepare_and_signal() -> None:
        try:
            prepare()
        finally:
            child.signal(signal_number)

    try:
        threading.Thread(target=prepare_and_signal, name=signal_number.name, daemon=True).start()
    except RuntimeError:  # the process may start no more threads
        child.signal(signal_number)
