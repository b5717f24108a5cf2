"""A user who is not in the group `docker` is told so, and not to start an engine that runs."""

import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.support.common import PATIENCE_SECONDS

pytestmark = pytest.mark.ci
TOP = Path(__file__).parents[4]
AS_USER = ["setpriv", "--bounding-set=-dac_override", "--inh-caps=-dac_override"] if os.geteuid() == 0 else []
NEEDS_DOCKER = pytest.mark.skipif(not shutil.which("docker"), reason="the program docker is not installed")


@pytest.mark.parametrize("is_denied", [True, False])
@pytest.mark.parametrize(
    ("argv", "code"),
    [
        pytest.param([sys.executable, "-m", "rmqcluster", "--stack", "fog", "logs"], 69, id="logs"),
        pytest.param([TOP / "scripts/images.sh"], 1, id="images", marks=NEEDS_DOCKER),
    ],
)
def test_the_advice_fits_the_socket(argv: list[str], code: int, is_denied: bool) -> None:
    with TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX) as unanswered:
        path = Path(directory, "docker.sock")
        unanswered.bind(str(path))
        path.chmod(0 if is_denied else 0o600)
        variables = {"PATH": os.environ["PATH"], "PYTHONPATH": str(TOP), "DOCKER_HOST": f"unix://{path}"}
        done = subprocess.run(
            [*AS_USER, *argv], cwd=directory, env=variables, capture_output=True, text=True, timeout=PATIENCE_SECONDS
        )

    assert done.returncode == code, done.stderr
    assert ('sudo usermod -aG docker "$USER"' in done.stderr) is is_denied, done.stderr
    assert ("Start it" in done.stderr) is not is_denied
