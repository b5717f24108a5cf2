"""Disks hang, fail or lose their power, and processors are starved. None of that is damage."""

import os
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, suppress

from rmqcluster.client.topology import through_any
from tests.robustness.scene import SOON_SECONDS, Scene
from tests.support.common import PATIENCE_SECONDS, never, wait_until
from tests.support.drivers.validator import await_whole
from tests.support.drivers.volumes import LoopVolume, own_volumes

POWER_CUTS = 10
STALL_SECONDS = 40.0  # longer than a single member's disk is tolerated
STARVED_SECONDS = 600.0
BUSY_LOOPS_PER_CORE = 8


def b20_a_disk_hangs(scene: Scene) -> None:
    """Its broker outlives SIGKILL."""
    node = scene.any_but()
    with own_volumes(scene, node) as [volume]:
        volume.freeze()
        _assert_set_apart(scene, node, volume, "hanging")
        assert len(scene.seen.events(scene.began, "kill")) == 1
        volume.thaw()
        _assert_healed_without_rebuild(scene)


def b20_a_disk_fails(scene: Scene) -> None:
    """The volume can be unmounted under the supervisor, which does not take the empty directory for a wiped disk."""
    node = scene.any_but()
    with own_volumes(scene, node) as [volume]:
        volume.shut_down()
        _assert_set_apart(scene, node, volume, "failed")
        assert "belong to" not in scene.driver.run("status").stdout

        def unmount() -> bool:
            with suppress(subprocess.CalledProcessError):
                volume.unmount()
            return not volume.directory.is_mount()

        wait_until(unmount, SOON_SECONDS, "the supervisor lets go of the volume")
        never(lambda: any(volume.directory.iterdir()), 12, "it has written to the mount point")
        volume.mount()
        _assert_healed_without_rebuild(scene)


def _assert_set_apart(scene: Scene, node: str, volume: LoopVolume, state: str) -> None:
    began = time.monotonic()
    other = scene.any_but(node)
    wait_until(lambda: scene.seen.row(node, by=other).get("disk_state") == state, SOON_SECONDS, "the disk is named")
    print(f"the disk was named after {time.monotonic() - began:.0f} s")
    servers = scene.driver.servers()
    own, healthy = (servers.listed[scene.nodes.index(name)] for name in (node, other))

    def refuses_clients() -> bool:
        try:
            socket.create_connection((own.host, own.port), 3).close()
        except OSError as error:
            return isinstance(error, ConnectionRefusedError)
        return False

    def declare(channel) -> None:
        channel.queue_declare("beside.a.failed.disk", durable=True, arguments={"x-queue-type": "quorum"})
        channel.confirm_delivery()
        channel.basic_publish("", "beside.a.failed.disk", b"confirmed")
        print(f"a new queue worked after {time.monotonic() - began:.0f} s")
        channel.queue_delete("beside.a.failed.disk")

    wait_until(refuses_clients, SOON_SECONDS, "its client port is closed")
    through_any(servers.with_servers([healthy]), declare, "no queue can be declared")
    scene.goes_on()
    host = scene.seen.row(node)["host"]
    status = scene.driver.run("status").stdout
    print(status)
    [metric] = (line for line in scene.seen.page(other, "metrics").splitlines() if f'state="{state}"}} 1' in line)
    for text in (status, scene.seen.page(node, "readyz"), metric):
        assert str(volume.directory) in text
        assert host in text


def b21_all_disks_stall(scene: Scene) -> None:
    with own_volumes(scene, *scene.nodes) as volumes:
        brokers = scene.seen.brokers()
        for volume in volumes:
            volume.freeze()

        def are_named() -> bool:
            return len(scene.seen.reasons(scene.nodes[0], "DISK FAILED")) == len(volumes)

        wait_until(are_named, SOON_SECONDS, "all disks are named")
        print(scene.driver.run("status").stdout)
        never(lambda: scene.seen.events(scene.began, "kill"), STALL_SECONDS, "a broker was stopped")
        for volume in volumes:
            volume.thaw()
        _assert_healed_without_rebuild(scene)
        assert scene.seen.brokers() == brokers


def b21_all_lose_unsynced_writes_again_and_again(scene: Scene) -> None:
    """Every other cut comes at some moment of the boot."""
    with own_volumes(scene, *scene.nodes) as volumes:
        for cut in range(POWER_CUTS):
            for node in scene.nodes:
                scene.driver.freeze(node)
            for volume in volumes:
                volume.shut_down()
            scene.kill(*scene.nodes)
            for volume in volumes:
                volume.unmount()
                volume.mount()
            scene.driver.start(*scene.nodes)
            if cut % 2:
                scene.await_members(*scene.nodes)
                scene.goes_on(PATIENCE_SECONDS)
            never(lambda: _rebuilds(scene), scene.random.uniform(2, 15), "a member was rebuilt")
        _assert_healed_without_rebuild(scene)


def b21_the_processors_are_starved(scene: Scene) -> None:
    scene.may_restart(*scene.nodes)  # Mnesia may take the delays for a partition
    with ExitStack() as loops:
        for _ in range(BUSY_LOOPS_PER_CORE * len(os.sched_getaffinity(0))):
            # The kernel may share the processors among sessions first.
            loop = subprocess.Popen([sys.executable, "-c", "while True: pass"], start_new_session=True)
            loops.enter_context(loop)
            loops.callback(loop.kill)
        never(lambda: _rebuilds(scene), STARVED_SECONDS, "a member was rebuilt")
    _assert_healed_without_rebuild(scene)
    assert not [event for event in scene.seen.events(scene.began) if event.get("code") == "repair"]


def _rebuilds(scene: Scene) -> list[str]:
    begun = (event["text"] for event in scene.seen.events(scene.began, "operation"))
    return [text for text in begun if text.startswith(("replace", "rebuild"))]


def _assert_healed_without_rebuild(scene: Scene) -> None:
    await_whole(scene.driver)
    assert not _rebuilds(scene)
