"""Plain hosts and their Redis, on which the blocks of docs/hosts.md can be typed."""

import re
import secrets
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from tests.support.clusters.network import Network, why_impossible
from tests.support.clusters.plain_host import PlainHost
from tests.support.common import rabbitmq_of

TOP = Path(__file__).parents[3]
REDIS = "redis.example.org"
SECRETS = {name: secrets.token_hex(24) for name in ("REDIS_PASSWORD", "COOKIE_SECRET", "ADMIN_PASSWORD")}
SOURCE = '"rmqcluster @ git+file://localhost$PWD"'


def blocks(page):
    text = (TOP / "docs" / page).read_text()
    for placeholder, value in SECRETS.items():
        text = text.replace(f"={placeholder}\n", f"={value}\n")
    return re.findall(r"^```sh\n(.*?)^```$", text, re.DOTALL | re.MULTILINE)


def package_of(series):
    """In place of the package manager."""
    return f"ln -sf {rabbitmq_of(series).path('rabbitmq-server')} /usr/local/sbin/"


def wheel(top):
    source = top / "source"
    shutil.copytree(TOP / "rmqcluster", source / "rmqcluster", ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(TOP / name, source)
    build = ["wheel", "--quiet", "--no-deps", "--no-build-isolation", "--wheel-dir", top, source]
    subprocess.run([sys.executable, "-m", "pip", *build], check=True, timeout=240)
    return next(top.glob("*.whl"))


def install_rmqcluster(host, lines, top):
    """The hosts reach no index, so the dependencies are those of the tests."""
    assert SOURCE in lines
    host.type(lines.replace(SOURCE, f"--no-index --no-deps {wheel(top)}"))
    [packages] = top.glob("opt/rmqcluster/lib/python*/site-packages")
    shutil.copytree(sysconfig.get_path("purelib"), top / "dependencies", ignore=_only_dependencies)
    (packages / "dependencies.pth").write_text(f"{top}/dependencies\n")


def _only_dependencies(directory, names):
    """A copy, since the broker's user may not be able to read the checkout."""
    wanted = ("click", "dotenv", "pika", "prometheus_client", "redis", "tenacity", "async_timeout")
    return [name for name in names if not name.startswith(wanted)] if directory == sysconfig.get_path("purelib") else []


@contextmanager
def top_directory():
    """For the files of all hosts. Skips the test on a machine without namespaces."""
    if reason := why_impossible():
        pytest.skip(reason)
    with tempfile.TemporaryDirectory(prefix="rmqhosts-") as name:
        Path(name).chmod(0o755)
        yield Path(name)


@contextmanager
def network_with_redis(names, top):
    with closing(Network([*names, REDIS])) as network:
        conf = f"bind {network.address(REDIS)}\nrequirepass {SECRETS['REDIS_PASSWORD']}\ndir {top}\n"
        (top / "redis.conf").write_text(conf)
        with network.inside(REDIS):
            server = subprocess.Popen(["redis-server", top / "redis.conf"], stdout=subprocess.DEVNULL)
        try:
            yield network
        finally:
            server.kill()
            server.wait(30)


@contextmanager
def fresh_hosts(names, network, top):
    """Each as a package leaves it: with a random cookie, and no data."""
    addresses = "".join(f"{network.address(name)} {name}\n" for name in network.machines)
    with ExitStack() as stack:
        hosts = [stack.enter_context(closing(PlainHost(name, network, top))) for name in names]
        for host in hosts:
            host.type(f"echo '127.0.0.1 localhost\n{addresses}' > /etc/hosts; rm -rf /etc/rabbitmq /etc/rmqcluster")
            host.type(f"echo {secrets.token_hex()} > /var/lib/rabbitmq/.erlang.cookie")
            host.type("chown -R rabbitmq: /var/lib/rabbitmq /var/log/rabbitmq")
        try:
            yield hosts
        finally:
            for host in (host for host in hosts if host.log.exists()):
                print(f"--- {host.name}", *host.log.read_text(errors="replace").splitlines()[-40:], sep="\n")
