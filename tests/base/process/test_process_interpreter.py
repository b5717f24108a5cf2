"""A child's Python, after root was given up."""

import os
import pwd
import subprocess
from contextlib import closing

from rmqcluster.base.process.interpreter import Interpreter


def test_a_package_below_a_private_directory_is_imported(tmp_path, monkeypatch):
    packages = tmp_path / "private" / "packages"
    packages.mkdir(parents=True)
    packages.chmod(0o755)
    (packages / "hidden.py").write_text("import pika, rmqcluster, ssl; print('imported')")
    (packages / "hidden.py").chmod(0o644)
    monkeypatch.syspath_prepend(packages)
    user = pwd.getpwnam("nobody").pw_uid if os.geteuid() == 0 else None

    with closing(Interpreter()) as python:
        packages.parent.chmod(0)
        argv, environment = [*python.argv, "-m", "hidden"], python.environment({})
        done = subprocess.run(
            argv, env=environment, pass_fds=python.descriptors, user=user, capture_output=True, check=False
        )
    packages.parent.chmod(0o700)

    assert (done.stdout, done.stderr) == (b"imported\n", b"")
