"""Pastes the lines that `up` prints into a fresh shell, and runs other people's clients there."""

import re
import shlex
import subprocess
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path

from tests.support.other_clients.fleet import NODE_PACKAGES

LINES_MAX = 15
ARRIVED = "arrived"
PIKA = f"""
import os, pika
with pika.BlockingConnection(pika.URLParameters(os.environ["AMQP_URL"])) as connection:
    channel = connection.channel()
    channel.confirm_delivery()
    channel.queue_declare("by-pika", durable=True)
    channel.basic_publish("", "by-pika", b"{ARRIVED}", mandatory=True)
    print(channel.basic_get("by-pika", auto_ack=True)[2].decode())
"""
# Its argument, if any, is the printed setting.
CELERY = f"""
import sys
from celery import Celery
app = Celery("shop")
settings = {{}}
exec("".join(sys.argv[1:]), None, settings)
app.conf.update(settings)
app.send_task("{ARRIVED}")
with app.connection_for_read() as connection:
    message = connection.SimpleQueue(app.amqp.default_queue).get(timeout=60)
    message.ack()
    print(message.headers["task"])
"""
AMQPLIB = f"""
(async () => {{
  const connection = await require("amqplib").connect(process.env.AMQP_URL);
  const channel = await connection.createConfirmChannel();
  await channel.assertQueue("by-amqplib");
  channel.sendToQueue("by-amqplib", Buffer.from("{ARRIVED}"));
  await channel.waitForConfirms();
  console.log((await channel.get("by-amqplib", {{noAck: true}})).content.toString());
  await connection.close();
}})();
"""
LIBRARY = f"from rmqcluster.client import declare_queue; declare_queue('app1.printed'); print('{ARRIVED}')"


def closing(output: str) -> list[str]:
    """Return the lines with which `up` ends: all after its progress, from the verdict or the health report on."""
    start = re.search(r"^(HEALTHY|DEGRADED|UNAVAILABLE|Service Health|the cluster on .* is up)", output, re.MULTILINE)
    assert start, output
    lines = output[start.start() :].rstrip().splitlines()
    assert len(lines) <= LINES_MAX, output
    return lines


def below(heading: str, lines: Sequence[str], distance: int = 1) -> str:
    """Return the command below the one line that begins like this."""
    [number] = (number for number, line in enumerate(lines) if line.startswith(heading))
    return lines[number + distance].strip()


def celery_setting(lines: Sequence[str]) -> str:
    [setting] = re.findall(r"broker_use_ssl = .*", "\n".join(lines))
    return str(setting)


def python(program: str, *arguments: str) -> str:
    return shlex.join([sys.executable, "-c", program, *arguments])


def in_fresh_shell(script: str, directory: Path, before: Sequence[str] = ()) -> "subprocess.CompletedProcess[str]":
    """Run the script without any variable but PATH. `before` may enter a namespace."""
    shell = ["env", "--ignore-environment", f"PATH={sysconfig.get_path('scripts')}:/usr/bin:/bin", "sh", "-ec", script]
    return subprocess.run([*before, *shell], cwd=directory, capture_output=True, text=True, timeout=180, check=False)


def exported(lines: Sequence[str], directory: Path) -> dict[str, str]:
    """Return the variables that the lines for AMQP clients and Celery set."""
    script = [below("Connect any AMQP client", lines), below("Connect Celery", lines), "env -0"]
    entries = in_fresh_shell("\n".join(script), directory).stdout.split("\0")
    return dict(entry.split("=", 1) for entry in entries if entry)


def assert_clients_work(lines: Sequence[str], directory: Path, before: Sequence[str] = (), setup: str = "") -> None:
    """Pass a message through a cluster with TLS, with each line that is for a shell. `setup` precedes `env`."""
    npm = ["npm", "install", "--silent", "--ignore-scripts", "--no-audit", "--prefix", directory / "node"]
    subprocess.run([*npm, *NODE_PACKAGES], check=True, timeout=600)
    node = f"NODE_PATH={directory}/node/node_modules node -e {shlex.quote(AMQPLIB)}"
    evaluated = f"{setup}\n{below('Connect rmqcluster', lines)}"
    for line, programs in (
        (below("Connect any AMQP client", lines), [python(PIKA), node]),
        (below("Connect Celery", lines), [python(CELERY), python(CELERY, celery_setting(lines))]),
        (evaluated, [python(LIBRARY), python(PIKA), node, f"CELERY_BROKER_URL=$AMQP_URL {python(CELERY)}"]),
    ):
        done = in_fresh_shell("\n".join([line, *programs]), directory, before)
        assert done.stdout.split() == [ARRIVED] * len(programs), f"{line}\n{done.stderr}"
