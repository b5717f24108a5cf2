"""What a whole idle cluster costs, beside three brokers alone: as a demo, and under Compose. As root."""

import time
from collections.abc import Callable, Iterable, Mapping

from bench.cpu_time import cpu_seconds, with_descendants
from bench.rivals import Say, laid_out, until
from bench.table import Row
from rmqcluster.base.process import procfs
from rmqcluster.deploy.demo import proxy, services
from tests.support.swarm import compose
from tests.support.swarm.hosts import Host
from tests.support.swarm.images import PROJECT

SETTLE_SECONDS = 45.0  # provisioning and the spreading of leaders follow a start
DEMO_RATIO_MAX = 2.0
COMPOSE_RATIO_MAX = 2.5
ALONE = "alone"
_DEV_FILE = ("docker", "compose", "-f", str(PROJECT / "compose.dev.yml"))
_DISCOVERY = "cluster_formation.peer_discovery_backend = classic_config\n" + "".join(
    f"cluster_formation.classic_config.nodes.{number} = rabbit@{ALONE}{number}\n" for number in (1, 2, 3)
)
_START_ALONE = (
    "printenv DISCOVERY >/etc/rabbitmq/conf.d/20-cluster.conf; umask 077; "
    "echo benchmark >~/.erlang.cookie; exec rabbitmq-server"
)


def measure_demo(minutes: int, say: Say) -> list[Row]:
    """Measure both clusters over the same time."""
    with laid_out() as ours, laid_out() as alone:
        ours.form_supervised()
        ours.demo = proxy.start(ours.demo, ours.owner)
        alone.form_plain()
        assert ours.demo.proxy is not None
        supervisors = [node.supervisor.pid for node in ours.demo.nodes if node.supervisor]
        helpers = [process.pid for process in (*services.processes(ours.demo), ours.demo.proxy)]
        groups = {
            "whole": lambda: with_descendants([*supervisors, *helpers]),
            "brokers": lambda: with_descendants(ours.broker(number).pid for number in ours.numbers),
            "helpers": lambda: helpers,
            ALONE: lambda: with_descendants(broker.pid for broker in alone.brokers.values()),
        }
        percent = _percent_of_a_core(groups, minutes)
    say(f"idle demo: {percent}")
    of_supervisors = percent["whole"] - percent["brokers"] - percent["helpers"]
    return [
        _row("a whole demo", percent["whole"], percent[ALONE], DEMO_RATIO_MAX),
        Row("of that, the three brokers", f"{percent['brokers']:.1f} %"),
        Row("the three supervisors", f"{of_supervisors:.1f} %"),
        Row("Redis and the proxy", f"{percent['helpers']:.1f} %"),
    ]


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
    return [_row("`compose.dev.yml`, with the Docker engine", ours, alone, COMPOSE_RATIO_MAX)]


def measure(minutes: int, say: Say) -> list[Row]:
    return [*measure_demo(minutes, say), *measure_compose(minutes, say)]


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


def _row(what: str, ours: float, alone: float, ratio_max: float) -> Row:
    ratio = ours / alone
    peer = f"three brokers alone: {alone:.1f} %"
    return Row(what, f"{ours:.1f} % of a core", peer, f"{ratio:.2f}", f"≤ {ratio_max}", ratio <= ratio_max)
