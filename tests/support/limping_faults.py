"""Faults that last and kill nothing. Each is a context manager that takes a `NetCluster` and the members' `Roles`."""

import itertools
import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from rmqcluster.deploy.demo import node
from tests.support.clusters.netcluster import NetCluster, machine
from tests.support.clusters.network import OUTSIDE, PREFIX
from tests.support.common import PATIENCE_SECONDS, wait_until

LARGE_PACKETS = ("-m", "length", "--length", "1401:65535")
MEDIUM_PACKETS = ("-m", "length", "--length", "601:65535")
DATA_PACKETS = ("-m", "length", "--length", "81:65535")  # larger than any bare acknowledgement of TCP
STALL_SECONDS = 10.0
AWAKE_SECONDS = 3.0
DELAY_SECONDS = 0.05
CPU_CGROUPS = Path("/sys/fs/cgroup/cpu")
PERIOD_MICROSECONDS = 100_000


class Roles(NamedTuple):
    """The numbers of three members. A fault of one link lies between `struck` and `peer`."""

    struck: int = 1
    peer: int = 2
    bystander: int = 3


def cut_link(cluster: NetCluster, roles: Roles, *, only_brokers: bool = False) -> AbstractContextManager[None]:
    """Drop everything between two members. Both still reach the third, Redis and the clients."""
    paths = itertools.permutations([machine(roles.struck), machine(roles.peer)])
    return cluster.network.dropping(paths, _brokers_ports(cluster) if only_brokers else ())


def cut_one_way(cluster: NetCluster, roles: Roles) -> AbstractContextManager[None]:
    """Drop what the struck member sends to its peer."""
    return cluster.network.dropping([(machine(roles.struck), machine(roles.peer))])


def hold_back_data(cluster: NetCluster, roles: Roles) -> AbstractContextManager[None]:
    """Keep what the struck broker sends to its peer from arriving until afterwards. The other direction works."""
    path = (machine(roles.struck), machine(roles.peer))
    return cluster.network.dropping([path], (*_brokers_ports(cluster), *DATA_PACKETS))


@contextmanager
def cut_link_without_redis(cluster: NetCluster, roles: Roles) -> Iterator[None]:
    """Kill Redis and cut a link. Afterwards Redis starts empty."""
    cluster.redis_kill()
    try:
        with cut_link(cluster, roles):
            yield
    finally:
        cluster.redis_start()


def drop_large_packets(
    cluster: NetCluster, roles: Roles, *, only_brokers: bool = False, packets: tuple[str, ...] = LARGE_PACKETS
) -> AbstractContextManager[None]:
    """Drop packets to and from the struck member as a wrong MTU does: by default, those of over 1,400 bytes."""
    ports = _brokers_ports(cluster) if only_brokers else ()
    return cluster.network.dropping(_paths_of(cluster, roles.struck), (*ports, *packets))


def drop_all_data(cluster: NetCluster, roles: Roles) -> AbstractContextManager[None]:
    """Let hardly more than handshakes pass between the struck member and its peers or Redis. The proxy reaches it."""
    paths = [path for path in _paths_of(cluster, roles.struck) if OUTSIDE not in path]
    return cluster.network.dropping(paths, DATA_PACKETS)


def drop_all_data_everywhere(cluster: NetCluster, roles: Roles) -> AbstractContextManager[None]:
    """Let hardly more than handshakes pass among all members and Redis. The proxy reaches them."""
    return cluster.network.dropping(itertools.permutations(cluster.network.machines, 2), DATA_PACKETS)


def lose_packets(cluster: NetCluster, roles: Roles, share: float = 0.2) -> AbstractContextManager[None]:
    """Drop this share of the packets to and from the struck member."""
    return cluster.network.dropping(_paths_of(cluster, roles.struck), _at_random(share))


def lose_packets_everywhere(cluster: NetCluster, roles: Roles, share: float = 0.2) -> AbstractContextManager[None]:
    """Drop this share of the packets among all members and Redis."""
    return cluster.network.dropping(itertools.permutations(cluster.network.machines, 2), _at_random(share))


def delay_everywhere(cluster: NetCluster, roles: Roles) -> AbstractContextManager[None]:
    """Delay the packets among all members and Redis by 50 ms each way."""
    return cluster.network.delayed(DELAY_SECONDS)


@contextmanager
def stall_repeatedly(cluster: NetCluster, roles: Roles) -> Iterator[None]:
    """Stop the struck member's broker and supervisor for 10 s in every 13."""
    is_over = threading.Event()

    def stall() -> None:
        while not is_over.is_set():
            cluster.pause(roles.struck)
            is_over.wait(STALL_SECONDS)
            cluster.resume(roles.struck)
            is_over.wait(AWAKE_SECONDS)

    with ThreadPoolExecutor() as pool:
        stalling = pool.submit(stall)
        try:
            yield
        finally:
            is_over.set()
            stalling.result()


@contextmanager
def throttle_processor(cluster: NetCluster, roles: Roles, share: float = 0.05) -> Iterator[None]:
    """Limit the struck member's broker and supervisor to this share of a core together. This needs cgroup v1."""
    parent = _own_cpu_cgroup()
    throttled = parent / f"{PREFIX}{os.getpid()}"

    def release() -> bool:
        pids = (throttled / "cgroup.procs").read_text().split()
        for pid in pids:
            _move(int(pid), parent)
        return not pids

    throttled.mkdir()
    try:
        for process in node.processes(cluster.demo, roles.struck):
            _move(process.pid, throttled)
        (throttled / "cpu.cfs_quota_us").write_text(str(round(share * PERIOD_MICROSECONDS)))
        yield
    finally:
        (throttled / "cpu.cfs_quota_us").write_text("-1")
        wait_until(release, PATIENCE_SECONDS, f"all processes have left {throttled}")
        throttled.rmdir()


def _own_cpu_cgroup() -> Path:
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if "cpu" in controllers.split(","):
            return CPU_CGROUPS / path.lstrip("/")
    raise AssertionError("this machine has no cpu controller of cgroup v1: leave out the throttled member")


def _move(pid: int, cgroup: Path) -> None:
    with suppress(ProcessLookupError):
        (cgroup / "cgroup.procs").write_text(str(pid))


def _paths_of(cluster: NetCluster, number: int) -> list[tuple[str, str]]:
    """List both directions between this member and everything else, including the proxy and the clients."""
    paths = itertools.permutations([*cluster.network.machines, OUTSIDE], 2)
    return [path for path in paths if machine(number) in path]


def _brokers_ports(cluster: NetCluster) -> tuple[str, ...]:
    ports = ",".join(str(member.dist_port) for member in cluster.demo.nodes)
    return ("-p", "tcp", "-m", "multiport", "--ports", ports)


def _at_random(share: float) -> tuple[str, ...]:
    return ("-m", "statistic", "--mode", "random", "--probability", str(share))
