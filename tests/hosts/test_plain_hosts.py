"""docs/hosts.md and docs/rotate.md, typed on three hosts: install, and under load a new cookie and an upgrade."""

import json
import re
import secrets
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from network import Network, why_impossible
from plain_host import PlainHost
from support import rabbitmq_of, wait_until

from rmqcluster.client import Server, Servers
from rmqcluster.client.ledger import Ledger
from rmqcluster.config.keyring import COOKIE_FILE, KEYRING_FILE

pytestmark = [pytest.mark.slow, pytest.mark.broker, pytest.mark.timeout(900)]

TOP = Path(__file__).parents[2]
NAMES = ("mq1", "mq2", "mq3")
REDIS = "redis.example.org"
SECRETS = {name: secrets.token_hex(24) for name in ("REDIS_PASSWORD", "COOKIE_SECRET", "ADMIN_PASSWORD")}
SOURCE = "'rmqcluster @ git+https://HOST/PATH/rmqcluster.git'"
NEW_PACKAGE = "# upgrade RabbitMQ and Erlang"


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


@pytest.fixture
def top():
    if reason := why_impossible():
        pytest.skip(reason)
    with tempfile.TemporaryDirectory(prefix="rmqhosts-") as name:
        Path(name).chmod(0o755)
        yield Path(name)


@pytest.fixture
def network(top):
    with closing(Network([*NAMES, REDIS])) as found:
        conf = f"bind {found.address(REDIS)}\nrequirepass {SECRETS['REDIS_PASSWORD']}\ndir {top}\n"
        (top / "redis.conf").write_text(conf)
        with found.inside(REDIS):
            server = subprocess.Popen(["redis-server", top / "redis.conf"], stdout=subprocess.DEVNULL)
        yield found
        server.kill()
        server.wait(30)


@pytest.fixture
def hosts(network, top):
    """Each as a package leaves it: with a random cookie, and no data."""
    names = "".join(f"{network.address(name)} {name}\n" for name in network.machines)
    with ExitStack() as stack:
        found = [stack.enter_context(closing(PlainHost(name, network, top))) for name in NAMES]
        for host in found:
            host.type(f"echo '127.0.0.1 localhost\n{names}' > /etc/hosts; rm -rf /etc/rabbitmq /etc/rmqcluster")
            host.type(f"echo {secrets.token_hex()} > /var/lib/rabbitmq/.erlang.cookie")
            host.type("chown -R rabbitmq: /var/lib/rabbitmq /var/log/rabbitmq")
        yield found
        for host in (one for one in found if one.log.exists()):
            print(f"--- {host.name}", *host.log.read_text(errors="replace").splitlines()[-40:], sep="\n")


def features(host):
    return json.loads(host.type("rmqcluster finalize --plan --json"))


def cookie_files(host):
    """Name -> content, of those beside the broker's data."""
    files = list((host.directory / "var/lib/rabbitmq").glob(".erlang.cookie*"))
    assert {(one.owner(), one.stat().st_mode & 0o777) for one in files} == {("rabbitmq", 0o400)}
    return {one.name: one.read_text().split() for one in files}


def rotate_cookie(hosts, step, restart):
    """Returns the new one."""
    [switch], old = blocks("rotate.md"), SECRETS["COOKIE_SECRET"]
    step(hosts[0], switch)
    file = hosts[0].directory / "etc/rmqcluster/new-cookie"
    new = file.read_text().strip()
    assert (file.stat().st_mode & 0o777, len(new)) == (0o600, len(old))
    for host in hosts:
        assert cookie_files(host) == {COOKIE_FILE: [new], KEYRING_FILE: [old, new]}
        host.type(f"sed -i s/{old}/{new}/ .env")  # in place of an editor
        step(host, restart)
        assert cookie_files(host) == {COOKIE_FILE: [new]}
    assert "unsigned" not in hosts[0].type("rmqcluster history --count 1000")
    return new


def test_install_rotate_upgrade_and_finalize_as_the_pages_say(hosts, network, top):
    mask, install, configure, check, provision, restart, prepare, upgrade, finalize = blocks("hosts.md")
    first = hosts[0]
    install_rmqcluster(first, install, top)
    for host in hosts:
        print(host.type("\n".join([mask, package_of("4.1"), configure])))
    print(first.type(check))
    print(first.type(provision))
    assert {version[:3] for version in features(first)["versions"].values()} == {"4.1"}

    servers = Servers(Server(network.address(name), 5672, "admin", SECRETS["ADMIN_PASSWORD"], "/fog") for name in NAMES)
    ledger = Ledger(servers, queues=3)
    ledger.declare()
    said = []

    def step(host, lines):
        said.append(host.type(lines))
        print(said[-1])
        before = ledger.confirmed()
        wait_until(lambda: ledger.confirmed() > before, 60, "messages are confirmed")

    ledger.start()
    try:
        cookie = rotate_cookie(hosts, step, restart)
        step(first, prepare)
        assert NEW_PACKAGE in upgrade
        for host in hosts:
            step(host, upgrade.replace(NEW_PACKAGE, package_of("4.2")))
        step(first, finalize)
    finally:
        ledger.stop()
    summary = ledger.drain()
    print(summary.outcomes, f"longest pause {summary.longest_pause_seconds:.1f} s")

    assert summary.is_clean
    after = features(first)
    assert [version[:3] for version in after["versions"].values()] == ["4.2"] * 3
    assert (after["pending"], "khepri_db" in after["enabled"]) == ([], True)
    for host in hosts:
        assert any(one.get("WATCHDOG") == "1" for one in host.heard())
        logs = [host.log, *(one for one in (host.directory / "var/log/rabbitmq").rglob("*") if one.is_file())]
        said += [one.read_text(errors="replace") for one in logs]
    assert not any(secret in text for secret in (*SECRETS.values(), cookie) for text in said)
