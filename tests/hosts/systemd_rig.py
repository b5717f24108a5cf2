"""Installs members by hand on hosts with a real systemd."""

import re
import shutil
import subprocess

from tests.support.common import PATIENCE_SECONDS
from tests.support.systemd.files import PROJECT

COOKIE = "cookie-of-the-testbed"
SETTINGS = f"REDIS_HOST=mq1\nREDIS_PASS=redis-secret\nRABBITMQ_ERLANG_COOKIE={COOKIE}\n"
INSTALL_UNIT = "rmqcluster systemd-unit > /etc/systemd/system/rmqcluster.service; systemctl daemon-reload"
WHOLE = f"rmqcluster wait --whole --timeout {1.5 * PATIENCE_SECONDS:.0f}"
COMMIT = (
    "cd /root/checkout; git add .; git -c user.name=test -c user.email=test@localhost commit --quiet --message=next"
)


def documented(beginning):
    """Return the manual's only command that begins like this."""
    pages = "\n".join(page.read_text() for page in (PROJECT / "docs").glob("*.md"))
    [line] = set(re.findall(rf"^{re.escape(beginning)}.*$", pages, re.MULTILINE))
    return line


def pip_install(host):
    host.type(f"{COMMIT}; PIP_COMPILE=no {documented('/opt/rmqcluster/bin/pip install')}")


def install(first, *others):
    """Install this checkout on all hosts, and start Redis on the first."""
    checkout = first.path("/root/checkout")
    shutil.copytree(PROJECT / "rmqcluster", checkout / "rmqcluster", ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(PROJECT / name, checkout)
    first.type("git init --quiet checkout; python3 -m venv /opt/rmqcluster")
    pip_install(first)
    # Compile only what is used, which the service could not write.
    first.type(
        "/opt/rmqcluster/bin/python -c 'import rmqcluster.supervisor.run.member, rmqcluster.cli.lifecycle.setup'"
    )
    for host in others:
        subprocess.run(["cp", "--archive", first.path("/opt/rmqcluster"), host.path("/opt")], check=True)
    for host in (first, *others):
        host.type("ln -s /opt/rmqcluster/bin/rmqcluster /usr/local/bin/; rm /var/lib/rabbitmq/.erlang.cookie")
        host.type("echo '[rabbitmq_management].' > /etc/rabbitmq/enabled_plugins")
    first.type("cat >> /etc/redis/redis.conf", f"\nbind {first.address}\nrequirepass redis-secret\n")
    first.type("systemctl enable --now redis-server")


def write_settings(host, text):
    host.type("install -D -m 600 /dev/stdin /etc/rmqcluster/.env", text)
