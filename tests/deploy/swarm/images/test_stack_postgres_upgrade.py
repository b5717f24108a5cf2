"""The commands that `up` prints for another major version of PostgreSQL. tests/swarm runs them on a real one."""

import subprocess

from tests.deploy.swarm.images.manager_rig import manager  # noqa: F401


def test_they_leave_files_for_their_owner_alone(manager, tmp_path):  # noqa: F811
    manager.runs("pg18", labelled=True)
    lines = [line for line in manager.refusal("pg19", {}).splitlines() if line.startswith("  ")]
    (tmp_path / "postgres.sql").touch(0o644)  # of an earlier attempt
    script = "\n".join(["umask 022", 'docker() { [ "$1" = ps ] || echo data; }', "rmqcluster() { :; }", *lines])
    subprocess.run(["sh", "-ec", script], cwd=tmp_path, check=True, capture_output=True)

    files = [tmp_path / "postgres.sql", tmp_path / "postgres.tar"]
    assert [(file.stat().st_mode & 0o777, file.read_text()) for file in files] == [(0o600, "data\n")] * 2
