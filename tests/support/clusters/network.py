"""Machines of a network: a namespace each, all on one bridge, and cuts between them that may go one way only.

A cut is a permanent neighbour entry with a link address that nobody has: what is sent that way vanishes without an
error, as behind a dead switch, and no packet filter is needed. Names carry this process's id, so that runs beside
each other do not meet, and so that what a killed run left behind is found and removed by the next one.
"""

import ctypes
import itertools
import os
import random
import re
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from rmqcluster.base.process.procfs import identify
from rmqcluster.deploy.demo import proc
from tests.support.clusters.netrelay import DETOUR, DIRECT, delaying_tap

PREFIX = "rmqx"
NAMESPACES = Path("/run/netns")
MINE = Path("/proc/self/ns/net")
CLONE_NEWNET = 0x40000000
FIRST_HOST = 11
OUTSIDE = "outside"  # as the end of a path: this process, with its clients and its proxy
GSO_SEGMENTS = 65535  # the kernel's default
NOBODY = "02:00:00:ff:ff:ff"  # a link address that no machine has
COMMAND_SECONDS = 20
_LEFTOVER = re.compile(rf"^{PREFIX}(\d+)[a-z]")
_counter = itertools.count()
_libc = ctypes.CDLL(None, use_errno=True)


def why_impossible() -> str | None:
    """Why this machine cannot have namespaces for us; None when it can."""
    if os.geteuid() != 0:
        return "network namespaces need root"
    if shutil.which("ip") is None:
        return "network namespaces need iproute2"
    tried = subprocess.run(["unshare", "--net", "true"], capture_output=True, timeout=COMMAND_SECONDS, check=False)
    return None if tried.returncode == 0 else f"no network namespaces here: {tried.stderr.decode().strip()}"


class Network:
    """Machines by name, each with one address that this process reaches as well. Everything ends with `close`."""

    def __init__(self, machines: Sequence[str]) -> None:
        remove_leftovers()
        self._id = f"{PREFIX}{os.getpid()}{chr(ord('a') + next(_counter) % 26)}"
        self.machines = tuple(machines)
        self._subnet = _free_subnet()
        try:
            self._build()
        except BaseException:
            self.close()
            raise

    def address(self, machine: str) -> str:
        if machine == OUTSIDE:
            return f"{self._subnet}.1"
        return f"{self._subnet}.{FIRST_HOST + self.machines.index(machine)}"

    def close(self) -> None:
        """End whatever still runs in the namespaces, then take them and the bridge away."""
        _remove([self._namespace(machine) for machine in self.machines], self._id)

    @contextmanager
    def inside(self, machine: str) -> Iterator[None]:
        """This thread is on `machine`: what it starts and which sockets it opens belong there, for good."""
        namespace = MINE if machine == OUTSIDE else NAMESPACES / self._namespace(machine)
        with MINE.open() as home, namespace.open() as there:
            _enter(there.fileno())
            try:
                yield
            finally:
                _enter(home.fileno())

    def drop(self, sender: str, receivers: Iterable[str]) -> None:
        """From now on nothing that `sender` sends reaches `receivers`; what they send still arrives."""
        self._neighbours(sender, receivers, lambda machine: NOBODY)

    def cut(self, one_side: Iterable[str], other_side: Iterable[str]) -> None:
        """Nothing passes between the two sides any more, in either direction."""
        near, far = list(one_side), list(other_side)
        for machine in near:
            self.drop(machine, far)
        for machine in far:
            self.drop(machine, near)

    def cable(self, machine: str, state: str) -> None:
        """`up` or `down`. While it is down nothing reaches this process, either."""
        _ip([f"link set {self._id}{self.machines.index(machine)} {state}"])

    @contextmanager
    def slowed(self, rate: str) -> Iterator[None]:
        """Within the block, each machine sends and receives at this rate, such as `16mbit`."""
        ends = [["-n", self._namespace(machine), "qdisc", "{}", "dev", "eth0"] for machine in self.machines]
        ends += [["qdisc", "{}", "dev", f"{self._id}{number}"] for number in range(len(self.machines))]

        def change(verb: str, *queue: str) -> None:
            for end in ends:
                argv = ["tc", *(word.format(verb) for word in end), "root", *queue]
                subprocess.run(argv, timeout=COMMAND_SECONDS, check=True)

        change("add", "tbf", "rate", rate, "burst", "128kb", "latency", "100ms")
        try:
            yield
        finally:
            change("delete")

    @contextmanager
    def dropping(self, paths: Iterable[tuple[str, str]], match: Sequence[str] = ()) -> Iterator[None]:
        """Within the block, drop the packets on these paths, each a sender and a receiver, that fit an iptables match.

        The receiver drops them, so that no sender is told. Segmentation offload is off, so that their sizes are real.
        """
        with ExitStack() as undo:
            self._limit_segments(1)
            undo.callback(self._limit_segments, GSO_SEGMENTS)
            for sender, receiver in paths:
                device = self._id if receiver == OUTSIDE else "eth0"
                rule = ["INPUT", "-i", device, "-s", self.address(sender), *match, "-j", "DROP"]
                self._iptables(receiver, "-I", *rule)
                undo.callback(self._iptables, receiver, "-D", *rule)
            yield

    @contextmanager
    def delayed(self, seconds: float) -> Iterator[None]:
        """Within the block, each packet from one machine to another takes this much longer. It ends all cuts."""
        tap = f"{self._id}{len(self.machines)}"
        with delaying_tap(tap, seconds):
            # A bridge takes the lowest address of its ports, and a new one would cut this process off for a while.
            _ip([f"link set {tap} address fe:ff:ff:ff:ff:ff", f"link set {tap} master {self._id} up"])
            try:
                for machine in self.machines:
                    self._neighbours(machine, set(self.machines) - {machine}, lambda other: self._link(other, DETOUR))
                yield
            finally:
                self.heal()

    def heal(self) -> None:
        """Everything passes again."""
        for machine in self.machines:
            self._neighbours(machine, [other for other in self.machines if other != machine], self._link)

    def _limit_segments(self, count: int) -> None:
        """Limit how many TCP segments travel as one packet."""
        _ip([f"link set {self._id} gso_max_segs {count}"])
        for machine in self.machines:
            _ip([f"link set eth0 gso_max_segs {count}"], self._namespace(machine))

    def _iptables(self, machine: str, *arguments: str) -> None:
        with self.inside(machine):
            subprocess.run(["iptables", "--wait", *arguments], timeout=COMMAND_SECONDS, check=True)

    def _neighbours(self, machine: str, others: Iterable[str], link: "object") -> None:
        assert callable(link)
        lines = [f"neigh replace {self.address(other)} lladdr {link(other)} dev eth0 nud permanent" for other in others]
        _ip(lines, self._namespace(machine))

    def _build(self) -> None:
        lines = [f"link add {self._id} type bridge", f"addr add {self._subnet}.1/24 dev {self._id}"]
        for number, machine in enumerate(self.machines):
            namespace, port = self._namespace(machine), f"{self._id}{number}"
            peer = f"peer name eth0 netns {namespace} address {self._link(machine)}"
            lines += [f"netns add {namespace}", f"link add {port} type veth {peer}"]
            lines += [f"link set {port} master {self._id}", f"link set {port} up"]
        _ip([*lines, f"link set {self._id} up"])
        for machine in self.machines:
            lines = [f"addr add {self.address(machine)}/24 dev eth0", "link set lo up", "link set eth0 up"]
            _ip(lines, self._namespace(machine))
        self.heal()

    def _namespace(self, machine: str) -> str:
        return f"{self._id}-{machine}"

    def _link(self, machine: str, prefix: bytes = DIRECT) -> str:
        return bytes([*prefix, FIRST_HOST + self.machines.index(machine)]).hex(":")


def remove_leftovers() -> None:
    """Take away what runs left behind that were killed before they could."""
    names = [path.name for path in NAMESPACES.iterdir()] if NAMESPACES.is_dir() else []
    dead = {
        found[0] for name in [*names, *_links()] if (found := _LEFTOVER.match(name)) and identify(int(found[1])) is None
    }
    for leftover in dead:
        _remove([name for name in names if name.startswith(f"{leftover}-")], leftover)


def _remove(namespaces: Iterable[str], network: str) -> None:
    trouble = []
    for name in namespaces:
        if not (NAMESPACES / name).exists():
            continue
        pids = subprocess.run(["ip", "netns", "pids", name], capture_output=True, text=True, check=True).stdout.split()
        inhabitants = [process for pid in pids if (process := identify(int(pid))) is not None]
        proc.send(inhabitants, signal.SIGCONT)
        trouble += [f"pid {process.pid} in {name}" for process in proc.end(inhabitants, term_seconds=0)]
        _ip([f"netns delete {name}"])
    # Not left to the kernel: a namespace lives on, nameless, while a socket of a dead process waits for its peer.
    _unlink(name for name in _links() if re.fullmatch(rf"{network}\d*", name))
    if trouble:
        raise AssertionError(f"still there after SIGKILL: {', '.join(trouble)}")


def _links() -> list[str]:
    """Not from /sys/class/net, which still lists a link while the kernel removes it."""
    return [name for _, name in socket.if_nameindex()]


def _unlink(names: Iterable[str]) -> None:
    for name in names:
        try:
            _ip([f"link delete {name}"])
        except AssertionError:
            if name in _links():  # else the kernel was faster
                raise


def _ip(lines: Iterable[str], namespace: str | None = None) -> None:
    argv = ["ip", *(["-n", namespace] if namespace else []), "-batch", "-"]
    text = "".join(f"{line}\n" for line in lines)
    done = subprocess.run(argv, input=text, capture_output=True, text=True, timeout=COMMAND_SECONDS, check=False)
    if done.returncode != 0:
        raise AssertionError(f"{' '.join(argv)}: {done.stderr.strip()}\n{text}")


def _free_subnet() -> str:
    """Of the range for benchmarks (RFC 2544), which no real network uses."""
    taken = subprocess.run(["ip", "-o", "-4", "addr"], capture_output=True, text=True, check=True).stdout
    subnets = [f"198.{second}.{third}" for second in (18, 19) for third in range(256)]
    return random.SystemRandom().choice([subnet for subnet in subnets if f" {subnet}." not in taken])


def _enter(descriptor: int) -> None:
    if _libc.setns(descriptor, CLONE_NEWNET) != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"setns: {os.strerror(number)}")
