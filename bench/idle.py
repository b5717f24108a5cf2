"""What a whole idle cluster costs, beside three brokers alone and beside an earlier commit. As root."""

import os
import shutil
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.cpu_time import cpu_seconds, with_descendants
from bench.rivals import Cluster, Say, laid_out, until
from bench.table import Row
from rmqcluster.base.process import procfs
from rmqcluster.broker.version import find_scripts
from rmqcluster.deploy.demo import acts, proxy, services
from tests.support.releases import checked_out
from tests.support.swarm import compose
from tests.support.swarm.hosts import Host
from tests.support.swarm.images import PROJECT

SETTLE_SECONDS = 45.0  # provisioning and the spreading of leaders follow a start
DEMO_RATIO_MAX = 2.0
COMPOSE_RATIO_MAX = 2.5
BASELINE = "a848b054"  # no variant may cost more than this commit does without TLS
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
        _form_with_proxy(ours, {})
        alone.form_plain()
        groups: dict[str, Callable[[], Iterable[int]]] = {
            "whole": partial(_all_pids, ours),
            "brokers": partial(_broker_pids, ours),
            "helpers": partial(_helper_pids, ours),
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


def measure_variants(minutes: int, say: Say) -> list[Row]:
    """Measure three demos of this checkout and one of `BASELINE`, all over the same time.

    All four have the Redis and the proxy configuration of this checkout.
    """
    with ExitStack() as ends:
        path_without_erl_call = _path_without_erl_call(Path(ends.enter_context(TemporaryDirectory())))
        variants = {
            BASELINE: (False, {"PYTHONPATH": str(ends.enter_context(checked_out(BASELINE)))}),
            "without TLS": (False, {}),
            "with TLS": (True, {}),
            "without `erl_call` on PATH": (False, {"PATH": path_without_erl_call}),
        }
        groups = {}
        for name, (has_tls, variables) in variants.items():
            cluster = ends.enter_context(laid_out(has_tls=has_tls))
            _form_with_proxy(cluster, variables)
            say(f"formed: {name}")
            groups[name] = partial(_all_pids, cluster)
            groups[f"{name}, brokers"] = partial(_broker_pids, cluster)
            groups[f"{name}, Redis and the proxy"] = partial(_helper_pids, cluster)
        percent = _percent_of_a_core(groups, minutes)
    for name, share in percent.items():
        say(f"{name}: {share:.1f} %")
    peer = f"{BASELINE} without TLS"
    return [_row(name, percent[name], percent[BASELINE], 1.0, peer) for name in variants if name != BASELINE]


def _path_without_erl_call(directory: Path) -> str:
    """Fill `directory` with RabbitMQ's scripts and with links to all programs but `erl_call`, and return its PATH.

    The scripts are copied, because a supervisor would find the whole of Erlang beside the real ones.
    """
    directory.chmod(0o755)
    scripts = find_scripts(os.environ)
    shutil.copytree(scripts.directory, directory / "sbin")
    for name in ("plugins", "escript"):
        (directory / name).symlink_to(scripts.directory.parent / name)
    path_entries = scripts.first_on_path(os.environ)["PATH"].split(os.pathsep)
    programs = {program.name: program for entry in reversed(path_entries) for program in Path(entry).glob("*")}
    (directory / "bin").mkdir()
    for name in programs.keys() - {"erl_call"}:
        (directory / "bin" / name).symlink_to(programs[name])
    return f"{directory}/sbin{os.pathsep}{directory}/bin"


def _form_with_proxy(cluster: Cluster, variables: Mapping[str, str]) -> None:
    """Form the cluster with these further variables for its supervisors, and start its proxy."""
    for number in cluster.numbers:
        cluster.demo = acts.start_supervisor(cluster.demo, number, cluster.owner, variables)
    cluster.form_supervised()
    cluster.demo = proxy.start(cluster.demo, cluster.owner)


def _all_pids(cluster: Cluster) -> set[int]:
    supervisors = [node.supervisor.pid for node in cluster.demo.nodes if node.supervisor]
    return with_descendants([*supervisors, *_helper_pids(cluster)])


def _broker_pids(cluster: Cluster) -> set[int]:
    return with_descendants(cluster.broker(number).pid for number in cluster.numbers)


def _helper_pids(cluster: Cluster) -> set[int]:
    assert cluster.demo.proxy is not None
    return {process.pid for process in (*services.processes(cluster.demo), cluster.demo.proxy)}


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


def _row(what: str, ours: float, theirs: float, ratio_max: float, peer_name: str = "three brokers alone") -> Row:
    ratio = ours / theirs
    peer = f"{peer_name}: {theirs:.1f} %"
    return Row(what, f"{ours:.1f} % of a core", peer, f"{ratio:.2f}", f"≤ {ratio_max}", ratio <= ratio_max)
