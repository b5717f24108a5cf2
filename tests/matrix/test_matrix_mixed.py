"""Row K17: members and command lines of two releases understand each other's holds, blockers and history."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from rmqcluster.errors import ExitCode
from tests.matrix.update_rig import announcements
from tests.support.clusters.cluster import Cluster
from tests.support.clusters.scene import holder_number, publish, take, whole
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.releases import ROOT, checked_out

pytestmark = pytest.mark.timeout(900)
WITHOUT_CODES = "444c79a"
HELD = 3


@pytest.mark.parametrize("held_is_old", [True, False], ids=["old member", "new member"])
def test_k17_a_member_of_another_release_is_held_accepted_and_replaced(held_is_old: bool) -> None:
    """The lease holder and the command line are of one release, and the held member is of the other."""
    with checked_out(WITHOUT_CODES) as old:
        its, theirs = (old, ROOT) if held_is_old else (ROOT, old)
        cluster = Cluster()
        try:
            cluster.redis_start()
            start(cluster, theirs, 1, 2)
            start(cluster, its, HELD)
            cluster.await_members()
            assert ["held_kind" in said for said in announcements(cluster)] == [held_is_old] * 2 + [not held_is_old]
            publish(cluster, 1, b"from before")
            accept_old_copy(cluster, its, theirs)
            replace_lost_disk(cluster, its, theirs)
            assert set(take(cluster, HELD, 1)) == {b"from before"}
            assert not [number for number in cluster.numbers if cluster.logged(number, "rmqcluster bug")]
            for release in (old, ROOT):
                history = json.loads(command(cluster, release, "history", "--json").stdout)
                assert history
                assert [event for event in history if event["kind"] == "unsigned"] == []
        except BaseException:
            print(cluster.describe(), cluster.status(1))
            raise
        finally:
            cluster.close()


def accept_old_copy(cluster: Cluster, its: Path, theirs: Path) -> None:
    volume, copy = cluster.mnesia(HELD), cluster.mnesia(HELD).with_name("copy")
    wait_until(lambda: whole(cluster, 1), PATIENCE_SECONDS, "every queue has its replicas")
    cluster.kill(HELD)
    subprocess.run(["cp", "-a", volume, copy], check=True)
    start(cluster, its, HELD)
    cluster.await_members()
    cluster.kill()
    shutil.rmtree(volume)
    copy.rename(volume)
    start(cluster, its, HELD)
    await_hold(cluster, f" accept {cluster.name(HELD)}")

    command(cluster, theirs, "accept", cluster.name(HELD), "--yes").check_returncode()
    wait_until(lambda: cluster.has_broker(HELD), PATIENCE_SECONDS, "the accepted copy boots")
    start(cluster, theirs, 1, 2)
    cluster.await_members()


def replace_lost_disk(cluster: Cluster, its: Path, theirs: Path) -> None:
    wait_until(lambda: whole(cluster, 1), PATIENCE_SECONDS, "every queue has its replicas")
    cluster.kill(HELD)
    cluster.wipe_disk(HELD)
    start(cluster, its, HELD, RMQCLUSTER_HOST_ID="another-host")
    await_hold(cluster, "its disk was last on demo-host3")  # the lease holder's blocker
    assert holder_number(cluster) != HELD
    assert "is not held for an old disk" in command(cluster, theirs, "accept", cluster.name(HELD), "--yes").stderr

    command(cluster, theirs, "replace", cluster.name(HELD), "--yes").check_returncode()
    cluster.await_members()
    wait_until(lambda: whole(cluster, 1), PATIENCE_SECONDS, "every queue has its replicas again")


def start(cluster: Cluster, release: Path, *numbers: int, **settings: str) -> None:
    cluster.start(*numbers, extra={"PYTHONPATH": str(release), **settings})


def command(cluster: Cluster, release: Path, *arguments: str) -> "subprocess.CompletedProcess[str]":
    """Typed as often as somebody else is busy."""
    argv, environment = [sys.executable, "-m", "rmqcluster", *arguments], cluster.environment(1)
    environment["PYTHONPATH"] = str(release)

    def answered() -> "subprocess.CompletedProcess[str] | None":
        done = subprocess.run(
            argv, env=environment, cwd=cluster.demo.node_directory(1), capture_output=True, text=True, check=False
        )
        print(done.stderr)
        return None if done.returncode == ExitCode.TRY_AGAIN else done

    return wait_until(answered, PATIENCE_SECONDS, f"{arguments[0]} gets its turn")


def await_hold(cluster: Cluster, words: str) -> None:
    wait_until(lambda: words in str(cluster.row(HELD).get("held")), PATIENCE_SECONDS, f"it is held: {words}")
