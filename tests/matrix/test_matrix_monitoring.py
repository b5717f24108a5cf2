"""Rows E and F as others see them: Prometheus with the repository's alerts, and HAProxy with its example, on a real
cluster under a load that counts every message (H1)."""

import json
import re
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from ruamel.yaml import YAML

from rmqcluster.deploy.demo.tcp_ports import free_ports
from tests.support.clusters.cluster import HOST, PROJECT, Cluster
from tests.support.clusters.scene import RECOVERY_SECONDS, SERVE_SECONDS, under_load
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.proxy_rig import proxy_of

MONITORING = PROJECT / "monitoring"
MOVED_SECONDS = 2.0  # until HAProxy sends nobody to a member that takes no clients
FOR = re.compile(r"for: \d+[smh]")
DRILL = [
    *("env", "--default-signal=INT"),  # what is started in the background ignores the interrupt that ends it
    *(sys.executable, "-m", "rmqcluster", "drill", "--seconds", "3600", "--publishers", "6", "--json"),
]


class Prometheus:
    """Debian's, with the repository's rules; every alert fires after a second."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self._port = free_ports(1)[0]
        (directory / "alerts.yml").write_text(FOR.sub("for: 1s", (MONITORING / "alerts.yml").read_text()))
        config = YAML(typ="safe").load(MONITORING / "prometheus.yml")
        del config["alerting"]
        members = [f"{HOST}:{cluster.demo.node(number).http_port}" for number in cluster.numbers]
        job = {"job_name": config["scrape_configs"][0]["job_name"], "static_configs": [{"targets": members}]}
        pace = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        (directory / "prometheus.yml").write_text(json.dumps({**config, "global": pace, "scrape_configs": [job]}))
        self.argv = [
            "prometheus",
            f"--config.file={directory / 'prometheus.yml'}",
            f"--storage.tsdb.path={directory / 'data'}",
            f"--web.listen-address={HOST}:{self._port}",
        ]

    def answers(self) -> bool:
        """Does it serve, and has it asked a member?"""
        try:
            return self.value("count(up)") is not None
        except OSError:
            return False

    def firing(self) -> set[str]:
        """The names of the alerts, with the node that they are about."""
        found = [one["labels"] for one in self._ask("alerts")["alerts"] if one["state"] == "firing"]
        return {" ".join((one["alertname"], *([one["node"]] if "node" in one else []))) for one in found}

    def value(self, query: str) -> float | None:
        """Of a query with one result; None if there is none."""
        found = self._ask(f"query?{urlencode({'query': query})}")["result"]
        return float(found[0]["value"][1]) if found else None

    def _ask(self, what: str) -> Any:
        with urllib.request.urlopen(f"http://{HOST}:{self._port}/api/v1/{what}", timeout=5) as answer:
            return json.load(answer)["data"]


@contextmanager
def running(argv: list[str], **options: Any) -> Iterator["subprocess.Popen[str]"]:
    """What it writes is shown with a test that fails."""
    with subprocess.Popen(argv, text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def test_e6_a_lost_member_is_an_alert_until_it_is_back(formed: Cluster, tmp_path: Path) -> None:
    """Prometheus reads the metrics of all members; nothing fires before the loss, nor once all is whole again."""
    found = Prometheus(formed, tmp_path)
    lost = {f"RabbitMQMemberLost {formed.name(3)}", "RabbitMQOneLossFromNoMajority", "RabbitMQSupervisorSilent"}
    with running(found.argv), under_load(formed):
        wait_until(found.answers, SERVE_SECONDS, "Prometheus answers")
        healthy = 'sum(rmqcluster_verdict{verdict="healthy"})'
        wait_until(lambda: found.value(healthy) == 3, RECOVERY_SECONDS, "all three say that they are healthy")
        wait_until(lambda: not found.firing(), RECOVERY_SECONDS, "no alert fires")
        formed.kill(3)
        wait_until(lambda: lost <= found.firing(), SERVE_SECONDS, f"{lost} fire")
        assert found.value("sum(rmqcluster_removals_total)") == 1
        formed.start(3)
        wait_until(lambda: not found.firing(), PATIENCE_SECONDS, "no alert fires any more")
        recovered = "sum(rmqcluster_recovery_seconds_count)"
        wait_until(lambda: found.value(recovered) == 1, PATIENCE_SECONDS, "the recovery was timed")


def test_f5_haproxy_sends_clients_to_members_that_take_them(formed: Cluster) -> None:
    """A member is drained and revived, another one killed: connections are elsewhere within two seconds, come back
    with the member, and no message of a drill through HAProxy is lost."""
    with proxy_of(formed) as proxy, under_load(formed):
        told = formed.told() | {"RMQCLUSTER_SERVERS": f"amqp://{HOST}:{proxy.ports['amqp']}"}
        wait_until(lambda: all(up for up, _ in proxy.members().values()), SERVE_SECONDS, "all members take clients")
        with running(DRILL, env=told, stdout=subprocess.PIPE) as drill:
            wait_until(lambda: all(count for _, count in proxy.members().values()), SERVE_SECONDS, "all have some")
            formed.ask(1, "drain", formed.name(2), "--yes")
            wait_until(lambda: proxy.members()[2] == (False, 0), MOVED_SECONDS, "nobody is sent to what is drained")
            formed.ask(1, "revive", formed.name(2), "--yes")
            wait_until(lambda: proxy.members()[2][0], SERVE_SECONDS, "it takes clients again")
            proxy.ask("shutdown sessions server amqp/rmq1")
            wait_until(lambda: proxy.members()[2][1], SERVE_SECONDS, "it has clients again")
            formed.kill(3)
            wait_until(lambda: proxy.members()[3] == (False, 0), MOVED_SECONDS, "nobody is sent to what is lost")
            drill.send_signal(signal.SIGINT)  # it counts now
            said, _ = drill.communicate(timeout=PATIENCE_SECONDS)
    summary = json.loads(said)
    assert (drill.returncode, summary["lost"], summary["unexpected"]) == (0, [], [])
