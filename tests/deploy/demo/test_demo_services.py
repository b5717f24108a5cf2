"""Nothing restarts a service of the demo, so the command that starts it reports its exit."""

import os
import socket

import pytest

from rmqcluster.deploy.demo import services
from rmqcluster.errors import NotRunning


def test_a_service_that_exits_is_named_with_its_last_words(tmp_path):
    log = tmp_path / "redis.log"

    def start(port):
        process = services.spawn(["/bin/sh", "-c", "echo Bad directive; exit 1"], os.environ, log, tmp_path, None)
        services.await_port(port, process, "Redis", log)

    with socket.socket() as closed_port:
        closed_port.bind(("127.0.0.1", 0))
        with pytest.raises(NotRunning, match=r"exited at once; .*Bad directive"):
            start(closed_port.getsockname()[1])
