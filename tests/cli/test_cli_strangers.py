"""S13: what a stranger writes to Redis has the command line send nothing to him."""

import socket

import pytest

from rmqcluster.cluster.core.model import View
from tests.cli.cli_bench import NODES, Bench, Run

A, B, C = NODES


@pytest.mark.parametrize("command", [("status",), ("forget", "c", "--node", C, "--yes", "--no-wait"), ("explain",)])
def test_an_announced_address_is_not_asked(
    bench: Bench, run: Run, monkeypatch: pytest.MonkeyPatch, command: tuple[str, ...]
) -> None:
    """Neither with our account nor without: a host comes from the name of a node that my own disk or broker names."""
    monkeypatch.setenv("RABBITMQ_ERLANG_COOKIE", "a-cookie-of-tests")
    bench.form()
    seen = View(frozenset(NODES), frozenset((A, B)), (f"disk {A}",))
    with socket.create_server(("127.0.0.1", 0)) as trap:
        trap.setblocking(False)
        lure = f"127.0.0.1:{trap.getsockname()[1]}"
        bench.lose(C)
        for node in (A, B):
            bench.write_heartbeat(node, view=seen, management=lure, http=lure)
        run(*command)

        with pytest.raises(BlockingIOError):
            trap.accept()
