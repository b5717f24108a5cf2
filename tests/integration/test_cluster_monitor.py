"""`rmqcluster monitor` beside a real cluster."""

import subprocess
import sys
from pathlib import Path

import pytest

from rmqcluster.deploy.demo.state import MARKER
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.operate.status_sources import fetch
from tests.support.clusters.cluster import HOST, Cluster
from tests.support.common import PATIENCE_SECONDS, wait_until


@pytest.mark.slow
def test_the_monitor_follows_a_total_outage_and_the_recovery(formed: Cluster, tmp_path: Path) -> None:
    log, port = tmp_path / "monitor.log", free_ports(1)[0]
    environment = formed.environment(1) | {"RABBITMQ_NODENAME": "watcher@localhost", "RMQCLUSTER_HTTP_PORT": str(port)}
    del environment[MARKER]  # or it is killed as a part of member 1
    argv = [sys.executable, "-m", "rmqcluster", "monitor", "--http"]
    formed.heal()
    with (
        log.open("wb") as out,
        log.open() as lines,
        subprocess.Popen(argv, env=environment, cwd=tmp_path, stdout=out, stderr=out) as monitor,
    ):

        def reports(text: str, verdict: str) -> None:
            wait_until(lambda: text in lines.readline(), PATIENCE_SECONDS, f"the monitor logs {text}")
            sample = f'rmqcluster_verdict{{verdict="{verdict}"}} 1.0'
            wait_until(lambda: sample in fetch(f"{HOST}:{port}", "/metrics"), PATIENCE_SECONDS, sample)

        try:
            reports("HEALTHY  3 of 3 members serve", "healthy")
            formed.redis_kill()
            reports("Brokers 3 of 3 serve", "degraded")
            formed.kill()
            reports("0 of 3", "unknown")
            formed.heal()
            reports("HEALTHY", "healthy")
        finally:
            monitor.terminate()
            print(log.read_text())
    assert monitor.returncode == 0
