"""A job acts only through the engine of its own node."""

import os
import subprocess
import sys

import pytest

from rmqcluster.deploy.swarm import host_job
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.facts import SOCKET
from tests.deploy.swarm.stack_fakes import node, task
from tests.support.common import PATIENCE_SECONDS


@pytest.mark.parametrize(
    ("info", "own_node", "acts"),
    [
        ({"Swarm": {"NodeID": "a"}}, "a", True),
        ({"Swarm": {"NodeID": "b"}}, "a", False),
        ({"Swarm": {"NodeID": ""}}, "", False),
        ({"message": "denied"}, "a", False),
        (b"no engine", "a", False),
    ],
)
def test_a_job_needs_the_id_of_its_node(server, monkeypatch, info, own_node, acts):
    server.answers["GET /info"] = (200, info)
    monkeypatch.setattr(host_job, "SOCKET", str(server.socket))
    monkeypatch.setattr(os, "execvp", lambda program, _: sys.exit(program))
    monkeypatch.setenv(host_job.NODE_VARIABLE, own_node)

    with pytest.raises(SystemExit) as ended:
        sys.exit(host_job.beside_own_engine("remove"))

    assert ended.value.code == ("remove" if acts else host_job.WRONG_ENGINE)


@pytest.mark.parametrize(
    ("state", "exit_code", "is_repeated"),
    [("complete", 0, False), ("failed", 1, False), ("rejected", None, True), ("failed", host_job.WRONG_ENGINE, True)],
)
def test_the_usual_socket_is_tried_only_if_the_named_one_is_not_the_engine(
    server, engine, monkeypatch, state, exit_code, is_repeated
):
    server.answers["POST /services/create"] = (201, {"ID": "job"})
    monkeypatch.setattr(engine, "nodes", lambda: (node("manager1"),))
    monkeypatch.setattr(engine, "tasks", lambda _: (task("job.1", state=state, exit_code=exit_code),))

    ended = containers.on_hosts(engine, "fog", "image", ["remove"], 1)

    mounted = [body["TaskTemplate"]["ContainerSpec"]["Mounts"][0]["Source"] for body in server.bodies if body]
    assert mounted == [str(server.socket), *([SOCKET] if is_repeated else [])]
    assert (ended["id-manager1"].code == 0) == (state == "complete")


def test_a_jobs_log_shows_a_file_only_to_who_has_the_pad(tmp_path):
    """With -S, as in an image that has none of today's modules."""
    pad = os.urandom(64)
    (tmp_path / "pad").write_text(pad.hex())
    (tmp_path / "cookie").write_text("the-cookie")

    argv = [sys.executable, "-S", *host_job.command(host_job.print_encrypted, "pad", "cookie", "missing")[1:]]

    logged = bytes.fromhex(subprocess.check_output(argv, cwd=tmp_path, text=True, timeout=PATIENCE_SECONDS))
    assert b"the-cookie" not in logged
    assert host_job.xor(logged, pad).rstrip() == b"the-cookie"
