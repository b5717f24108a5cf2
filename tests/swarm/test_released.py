"""A stack that an earlier release deployed, from that release's own files, is taken over by this one."""

import subprocess
import sys
from pathlib import Path

import pytest
from images import IMAGE, PROJECT, Images, member_on, tag_member
from stack import BROKERS, MAKE_SECONDS, Stack, restarted
from swarms import Swarm

RELEASE, SERIES = "8181eb3", "4.2"
ITS_IMAGE = f"""\
FROM {member_on(SERIES)}
USER root
RUN rm -r /opt/rmqcluster/rmqcluster
COPY rmqcluster /opt/rmqcluster/rmqcluster
RUN python3 -m compileall -q /opt/rmqcluster/rmqcluster
USER rabbitmq
"""

pytestmark = pytest.mark.timeout(1200)


def test_members_of_a_release_are_updated_one_by_one(upgrade_images: Images, single: Swarm, tmp_path: Path) -> None:
    host, release = single.manager, tmp_path / "release"
    release.mkdir()
    packed = subprocess.run(["git", "archive", RELEASE], cwd=PROJECT, stdout=subprocess.PIPE, check=True)
    subprocess.run(["tar", "-x"], cwd=release, input=packed.stdout, check=True)
    (release / "Dockerfile").write_text(ITS_IMAGE)
    host.docker("build", "--network", "none", "--tag", IMAGE, str(release), seconds=MAKE_SECONDS)
    variables = {"ENV_FILE": str(tmp_path / "stack.env"), "SINGLE_HOST": "1", "TASKS": "no"}

    def typed(code: Path, *words: str) -> str:
        """With that rmqcluster, in the release's directory."""
        command = ["env", "--chdir", str(release), sys.executable, "-P", "-m", "rmqcluster", "swarm", *words]
        done = host.run(*command, environment={"PYTHONPATH": str(code), **variables}, seconds=MAKE_SECONDS)
        print(done.stdout, done.stderr)
        assert done.returncode == 0
        return done.stdout

    typed(release, "env")
    typed(release, "up")
    stack = Stack(single, tmp_path, TASKS="no")
    identity = stack.status()["cluster_id"]
    assert "the running stack is up to date" in typed(PROJECT, "up")

    tag_member(single.hosts, SERIES)
    with stack.under_load():
        said = typed(PROJECT, "up")

    assert sorted(restarted(said)) == list(BROKERS)
    assert stack.status()["cluster_id"] == identity
    assert "add rabbitmq5" in typed(PROJECT, "scale", "5", "--plan")
    assert "RABBITMQ_SERIES" not in stack.env_file.read_text()
