"""What a whole idle cluster costs, beside three brokers alone. As root."""

import time
from collections.abc import Callable, Iterable, Mapping
from functools import partial

from bench.cpu_time import cpu_seconds, with_descendants
from bench.rivals import Say, laid_out, until
from bench.table import Row
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.process import procfs
from rmqcluster.deploy.demo import backups, services
from rmqcluster.deploy.demo.state import DemoState
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import broker_of
from tests.support.swarm import compose
from tests.support.swarm.hosts import Host
from tests.support.swarm.images import PROJECT

SETTLE_SECONDS = 90.0  # provisioning and the spreading of leaders follow a start, and then a minute of alertness
RATIO_MAX = 2.5
BROKERS = "of that, the three brokers"
SUPERVISORS = "the three supervisors"
ALONE = "alone"
_DEV_FILE = ("docker", "compose", "-f", str(PROJECT / "compose.dev.yml"))
_DISCOVERY = "cluster_formation.peer_discovery_backend = classic_config\n" + "".join(
    f"cluster_formation.classic_config.nodes.{number} = rabbit@{ALONE}{number}\n" for number in (1, 2, 3)
)
_START_ALONE = (
    "printenv DISCOVERY >/etc/rabbitmq/conf.d/20-cluster.conf; umask 077; "
    "echo benchmark >~/.erlang.cookie; exec rabbitmq-server"
)


def measure(minutes: int, say: Say) -> list[Row]:
    """Measure the default cluster, with TLS, its proxy and restore points, and three plain brokers at the same time."""
    with typed_demo(3, mode=TlsMode.ONLY, backup_settings=backups.OF_NEW_DEMO) as ours, laid_out() as alone:
        alone.form_plain()
        groups = {name: partial(with_descendants, pids) for name, pids in _parts(ours.state).items()}
        groups[ALONE] = partial(with_descendants, [broker.pid for broker in alone.brokers.values()])
        percent = _percent_of_a_core(groups, minutes)
        assert " has " in (ours.directory / "backup.log").read_text(), "no restore point was made"
    say(f"idle: {percent}")
    of_brokers_alone = percent.pop(ALONE)
    percent[SUPERVISORS] -= percent[BROKERS]  # which are their children
    whole = _row("a default cluster", sum(percent.values()), of_brokers_alone, "three brokers alone, without TLS")
    return [whole, *(Row(name, f"{share:.1f} %") for name, share in percent.items())]


def measure_compose(minutes: int, say: Say) -> list[Row]:
    """Measure one cluster after the other on the same engine, whose own work counts too."""
    images = compose.build_images()
    variables = compose.client_variables(images)
    with compose.plain_host(images) as host:
        started = host.run(*_DEV_FILE, "up", "--wait", seconds=660, environment=variables)
        assert started.returncode == 0, started.stderr
        ours = _percent_of_engine(host, minutes)
        host.run(*_DEV_FILE, "down", "--volumes", seconds=120, environment=variables)
        _start_brokers_alone(host, variables["DEV_RABBITMQ_BASE"])
        alone = _percent_of_engine(host, minutes)
    say(f"idle under Compose: {ours:.1f} %, alone {alone:.1f} %")
    return [_row("`compose.dev.yml`, with the Docker engine", ours, alone, "three brokers alone")]


def _parts(demo: DemoState) -> dict[str, list[int]]:
    """Return the first processes of each part of the cluster, by the text of its row."""
    assert demo.proxy is not None, "HAProxy is not installed"
    assert demo.backup is not None
    processes = {
        BROKERS: [broker_of(demo, node.number) for node in demo.nodes],
        SUPERVISORS: [node.supervisor for node in demo.nodes],
        "the proxy": [demo.proxy],
        "Redis and epmd": services.processes(demo),
        "the backup service": [demo.backup.process],
    }
    return {name: [process.pid for process in group if process] for name, group in processes.items()}


def _start_brokers_alone(host: Host, image: str) -> None:
    host.docker("network", "create", ALONE)
    for name in (f"{ALONE}{number}" for number in (1, 2, 3)):
        place = (f"--name={name}", f"--hostname={name}", f"--network={ALONE}")
        process = ("--user=rabbitmq", "--ulimit=nofile=4096", f"--env=DISCOVERY={_DISCOVERY}", "--entrypoint=sh")
        host.docker("run", "--detach", *place, *process, image, "-ec", _START_ALONE)
    time.sleep(5)  # rabbitmqctl would otherwise make up a cookie first
    await_all = ("docker", "exec", f"{ALONE}1", "rabbitmqctl", "await_online_nodes", "3")
    until(lambda: host.run(*await_all).returncode == 0, "three brokers in containers", 2.0)


def _percent_of_engine(host: Host, minutes: int) -> float:
    """Measure the engine's daemons and shims, and all that they have started, such as health checks."""

    def engine_pids() -> set[int]:
        directory = str(host.directory).encode()
        pids = (process.pid for process in procfs.everyone())
        return with_descendants(pid for pid in pids if directory in procfs.read_file(pid, "cmdline"))

    return _percent_of_a_core({"engine": engine_pids}, minutes)["engine"]


def _percent_of_a_core(groups: Mapping[str, Callable[[], Iterable[int]]], minutes: int) -> dict[str, float]:
    time.sleep(SETTLE_SECONDS)
    before = {name: cpu_seconds(list_pids()) for name, list_pids in groups.items()}
    time.sleep(60 * minutes)
    after = {name: cpu_seconds(list_pids()) for name, list_pids in groups.items()}
    return {name: 100 * (after[name] - before[name]) / (60 * minutes) for name in groups}


def _row(what: str, ours: float, theirs: float, peer_name: str) -> Row:
    ratio = ours / theirs
    peer = f"{peer_name}: {theirs:.1f} %"
    return Row(what, f"{ours:.1f} % of a core", peer, f"{ratio:.2f}", f"≤ {RATIO_MAX}", ratio <= RATIO_MAX)
