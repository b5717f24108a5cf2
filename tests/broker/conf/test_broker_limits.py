"""The limits of a container and a volume, as they reach the broker's configuration."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from rmqcluster.broker.conf import limits
from rmqcluster.broker.conf.operator_conf import ConfSetting

GIB = 2**30
V1, V2 = "sys/fs/cgroup/memory", "sys/fs/cgroup"
NO_LIMIT_V1 = 9223372036854771712


@pytest.fixture(autouse=True)
def machine(monkeypatch: pytest.MonkeyPatch) -> None:
    """It has 16 GiB of memory."""
    monkeypatch.setattr(limits.os, "sysconf", {"SC_PHYS_PAGES": 4 * 2**20, "SC_PAGE_SIZE": 4096}.__getitem__)


@pytest.mark.parametrize(
    ("groups", "files", "limit"),
    [
        ("0::/\n", {f"{V2}/memory.max": 2 * GIB}, 2 * GIB),  # a container on v2
        ("0::/a/b\n", {f"{V2}/a/b/memory.max": "max", f"{V2}/a/memory.max": GIB}, GIB),  # nested: the smallest counts
        ("0::/a/b\n", {f"{V2}/a/b/memory.max": GIB, f"{V2}/a/memory.max": 3 * GIB}, GIB),
        ("0::/\n", {f"{V2}/memory.max": "max"}, None),
        ("0::/a\n", {f"{V2}/a/memory.max": "max", f"{V2}/a/memory.high": GIB}, GIB),  # systemd's MemoryHigh=
        ("0::/a\n", {f"{V2}/a/memory.max": GIB, f"{V2}/a/memory.high": 2 * GIB}, GIB),
        ("0::/a\n", {}, None),  # nothing can be read
        ("", {f"{V2}/memory.max": GIB}, None),
        ("0::/\n", {f"{V2}/memory.max": 64 * GIB}, None),  # more than the machine has
        ("5:cpu:/\n4:memory:/docker/1\n0::/\n", {f"{V1}/memory.limit_in_bytes": 2 * GIB}, 2 * GIB),  # a container on v1
        ("4:cpu,memory:/a\n", {f"{V1}/a/memory.limit_in_bytes": GIB}, GIB),
        ("4:memory:/a\n", {f"{V1}/a/memory.limit_in_bytes": NO_LIMIT_V1}, None),
        ("4:cpu:/a\n", {f"{V1}/a/memory.limit_in_bytes": GIB}, None),  # another controller's group
    ],
)
def test_the_smallest_limit_of_all_groups_counts(
    tmp_path: Path, groups: str, files: dict[str, object], limit: int | None
) -> None:
    """Whatever the version of the control groups; one that is unlimited or unknown gives none."""
    write_groups(tmp_path, groups, files)

    assert limits.memory_limit(tmp_path) == limit


def write_groups(root: Path, groups: str, files: dict[str, object]) -> None:
    for name, content in {"proc/self/cgroup": groups, **files}.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"{content}\n" if name != "proc/self/cgroup" else groups)


def container_on_v1(own: int, inherited: object) -> dict[str, object]:
    return {f"{V1}/memory.limit_in_bytes": own, f"{V1}/memory.stat": f"rss 1\nhierarchical_memory_limit {inherited}"}


@pytest.mark.parametrize(
    ("groups", "files", "share"),
    [
        ("", {}, 4 * GIB),
        ("0::/\n", {f"{V2}/memory.max": "max"}, 4 * GIB),  # as on Docker Desktop
        ("0::/\n", {f"{V2}/memory.max": 2 * GIB}, 2 * GIB),  # its own limit is not divided
        ("0::/\n", {f"{V2}/memory.max": 8 * GIB}, 4 * GIB),
        ("0::/a/b\n", {f"{V2}/a/b/memory.max": "max", f"{V2}/a/memory.max": 4 * GIB}, GIB),
        ("4:memory:/docker/1\n", container_on_v1(NO_LIMIT_V1, 4 * GIB), GIB),
        ("4:memory:/docker/1\n", container_on_v1(2 * GIB, 2 * GIB), 2 * GIB),
        ("4:memory:/docker/1\n", container_on_v1(NO_LIMIT_V1, NO_LIMIT_V1), 4 * GIB),
        ("4:memory:/docker/1\n", container_on_v1(NO_LIMIT_V1, "unreadable"), 4 * GIB),
    ],
)
def test_four_members_divide_what_they_share(tmp_path: Path, groups: str, files: dict[str, object], share: int) -> None:
    write_groups(tmp_path, groups, files)

    assert limits.memory_share(4, tmp_path) == share


def test_the_broker_is_told_its_share(tmp_path: Path) -> None:
    [line] = limits.generated((), tmp_path / "absent", members_per_host=3)

    assert line == f"total_memory_available_override_value = {limits.memory_share(3)}"


def test_unknown_limits_generate_nothing(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """RabbitMQ's own values hold then."""
    monkeypatch.setattr(limits, "memory_limit", lambda: None)

    assert list(limits.generated((), tmp_path / "absent")) == []


@pytest.mark.parametrize(("volume", "free"), [(100, 2_000_000_000), (5, 1_000_000_000), (1, 200_000_000)])
def test_a_small_volume_has_a_small_limit(monkeypatch: pytest.MonkeyPatch, volume: int, free: int) -> None:
    """2 GB free, but no more than a fifth of the volume (in GB): else a small one is in alarm from the start."""
    monkeypatch.setattr(limits, "memory_limit", lambda: 2 * GIB)
    monkeypatch.setattr(limits.os, "statvfs", lambda _: SimpleNamespace(f_blocks=volume * 10**6, f_frsize=1000))

    assert list(limits.generated((), Path("/v"))) == [
        f"total_memory_available_override_value = {2 * GIB}",
        f"disk_free_limit.absolute = {free}",
    ]


@pytest.mark.parametrize("key", ["total_memory_available_override_value", "disk_free_limit.relative"])
def test_the_operators_own_limit_wins(monkeypatch: pytest.MonkeyPatch, key: str) -> None:
    """Nothing is generated beside it; the other one is."""
    monkeypatch.setattr(limits, "memory_limit", lambda: 2 * GIB)
    [line] = limits.generated([ConfSetting(Path("rabbitmq.conf"), 1, key, "1")], Path("/"))

    assert line.split(".")[0].split(" ")[0] != key.split(".")[0]
