"""One real broker on a volume of its own, on which a test gets a warning and follows its remedy as it is printed.

A warning comes from a real sample. Only its past is made up, so that no test waits for a warning's window.
"""

import base64
import json
import re
import shlex
import shutil
import socket
import subprocess
import time
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from pika.exceptions import AMQPError, NackError

from rmqcluster.base.commands import PLAIN
from rmqcluster.broker.version import find_scripts
from rmqcluster.broker.workload.sampler import Sampler
from rmqcluster.cluster.core.hosts import ClusterKind
from rmqcluster.cluster.core.versions import is_older
from rmqcluster.cluster.status.warnings import warning_lines
from rmqcluster.cluster.workload.judge import Author
from rmqcluster.deploy.demo import node
from tests.cluster.workload.simulated_workload import MIB, MINUTE, Watched
from tests.support import other_protocols, workload_rig
from tests.support.clusters.cluster import Cluster
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.stream_client import StreamClient
from tests.support.workload_rig import PASSWORD, PERSISTENT, VHOST

ACCOUNT = "shop"
PLUGINS = "[rabbitmq_management,rabbitmq_shovel,rabbitmq_mqtt,rabbitmq_stomp,rabbitmq_stream].\n"
SETTINGS = f"""
raft.wal_max_size_bytes = {32 * MIB}
mqtt.durable_queue_type = quorum
collect_statistics_interval = 500
"""
# Evaluates expressions in the broker, for a fraction of what each start of rabbitmqctl costs.
EVALUATOR = """spawn(fun() ->
    group_leader(whereis(init), self()),
    {ok, Listener} = gen_tcp:listen(0, [{ifaddr, {local, "%s"}}, {active, false}, {packet, line}, {buffer, 1000000}]),
    (fun Serve() ->
        {ok, Socket} = gen_tcp:accept(Listener),
        {ok, Line} = gen_tcp:recv(Socket, 0),
        {ok, Tokens, _} = erl_scan:string(unicode:characters_to_list(base64:decode(Line))),
        {ok, Expressions} = erl_parse:parse_exprs(Tokens),
        gen_tcp:send(Socket, io_lib:format("~0p", [catch element(2, erl_eval:exprs(Expressions, []))])),
        gen_tcp:close(Socket),
        Serve()
    end)()
end)."""
# How often RabbitMQ looks for consumers that have timed out, and how often a quorum queue reports its counts.
QUICK_TICKS = "[application:set_env(rabbit, Key, 500) || Key <- [channel_tick_interval, quorum_tick_interval]]"


@contextmanager
def running_broker():
    with ExitStack() as stack:
        cluster = Cluster(1)
        stack.callback(cluster.close)
        (cluster.demo.directory / "enabled_plugins").write_text(PLUGINS)
        node.prepare(cluster.demo, cluster.demo.node(1), cluster.owner)
        (cluster.demo.node_directory(1) / "conf.d" / "60-test.conf").write_text(SETTINGS)
        options = f"size=1g,uid={cluster.owner.uid},gid={cluster.owner.gid},mode=755"
        subprocess.run(["mount", "-t", "tmpfs", "-o", options, "none", cluster.mnesia(1)], check=True)
        stack.callback(subprocess.run, ["umount", "--lazy", cluster.mnesia(1)], check=True)
        stack.callback(cluster.kill)
        cluster.form()
        yield Broker(cluster)


class Broker:
    """`cleanup` ends what a test has opened."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.apps = workload_rig.Applications(cluster.demo)
        self.apps.add_account(ACCOUNT)
        self.is_4_3 = not is_older(find_scripts(cluster.environment(1)).version, "4.3")
        self.cleanup = ExitStack()
        self.disk_limit = None
        self._socket_path = str(cluster.mnesia(1) / "evaluator")
        self._attach()
        self._file = cluster.demo.directory / "edited.json"
        self._definitions = json.loads((cluster.demo.directory / "definitions.json").read_text())
        self._definitions["vhosts"].append({"name": VHOST})

    def _attach(self):
        self.cluster.ctl(1, "eval", EVALUATOR % self._socket_path)
        self.evaluate(QUICK_TICKS)

    def restart(self, conf="", **variables):
        """Restarts the member with these lines in place of SETTINGS, and with these variables."""
        self.cluster.terminate(1)
        self.cluster.exit_code(1)
        (self.cluster.demo.node_directory(1) / "conf.d" / "60-test.conf").write_text(conf)
        Path(self._socket_path).unlink()
        self.cluster.start(1, extra=variables)
        self.cluster.await_members()
        self._attach()

    # Applications

    def channel(self, account=ACCOUNT):
        connection = self.apps.connect(account)
        self.cleanup.callback(close, connection)
        channel = connection.channel()
        channel.confirm_delivery()
        return channel

    def declare(self, name, kind, *, policy=None, operator_policy=None, **arguments):
        for path, definition in (("policies", policy), ("operator-policies", operator_policy)):
            if definition:
                row = {"pattern": f"^{name}$", "apply-to": "queues", "priority": 5, "definition": definition}
                self.apps.api("PUT", f"{path}/{VHOST}/{name}", row)
        self.apps.declare(name, kind, **arguments)
        self.delete_later(name)

    def delete_later(self, name):
        self.cleanup.callback(self.apps.api, "DELETE", f"queues/{VHOST}/{name}")

    def publish(self, queue, count, body=b"work"):
        """Returns how many were confirmed."""
        confirmed = 0
        with self.apps.connect(ACCOUNT) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            for _ in range(count):
                with suppress(NackError):
                    channel.basic_publish("", queue, body, PERSISTENT)
                    confirmed += 1
        return confirmed

    def fill(self, queue, ready):
        """Publishes until so many messages are ready, which is quicker without confirms."""
        with self.apps.connect(ACCOUNT) as connection:
            channel = connection.channel()
            for _ in range(ready - self.ready(queue)):
                channel.basic_publish("", queue, b"work", PERSISTENT)
            wait_until(lambda: self.ready(queue) == ready, PATIENCE_SECONDS / 3, f"{queue} is filled")

    def has_queue(self, name):
        return name in [row["name"] for row in self.apps.api("GET", f"queues/{VHOST}?disable_stats=true")]

    def ready(self, queue):
        with self.apps.connect(ACCOUNT) as connection:
            return connection.channel().queue_declare(queue, passive=True).method.message_count

    def peer(self, protocol, *arguments, **options):
        """A subscriber of amqp10, mqtt or stomp."""
        member = self.cluster.demo.node(1)
        port = member.amqp_port if protocol == "amqp10" else member.plugin_ports[f"{protocol}.listeners.tcp"]
        peer = getattr(other_protocols, protocol)(port, VHOST, ACCOUNT, PASSWORD, *arguments, **options)
        self.cleanup.callback(peer.close)
        return peer

    def stream_client(self, account=ACCOUNT, password=PASSWORD):
        client = StreamClient(self.cluster.demo.node(1).plugin_ports["stream.listeners.tcp"], VHOST, account, password)
        self.cleanup.callback(client.close)
        return client

    # Memory

    def memory_used(self):
        return int(self.evaluate("vm_memory_monitor:get_process_memory(current)"))

    def limit_memory(self, limit):
        """Raises the memory alarm with a limit that the broker is above."""
        setting = "vm_memory_monitor:set_vm_memory_high_watermark({{absolute, {}}})"
        self.cleanup.callback(wait_until, lambda: not self.has_alarm(), PATIENCE_SECONDS, "the alarm ends")
        self.cleanup.callback(self.evaluate, setting.format(2000 * MIB))
        self.evaluate(setting.format(limit))
        wait_until(self.has_alarm, PATIENCE_SECONDS, "the memory alarm")

    # The disk

    def flush_log(self):
        self.evaluate("rabbit_quorum_queue:wal_force_roll_over(node())")
        self.sample(lambda sample: sample.members[0].log_bytes < MIB)

    def free_bytes(self):
        return shutil.disk_usage(self.cluster.mnesia(1)).free

    def leave_room(self, room):
        """Moves the limit of the disk alarm. With a negative `room`, the alarm is raised."""
        self.cleanup.callback(self.restore_room)
        self.disk_limit = self.free_bytes() - room
        self.evaluate(f"rabbit_disk_monitor:set_disk_free_limit({self.disk_limit})")
        wait_until(lambda: self.has_alarm() == (room < 0), PATIENCE_SECONDS, "the broker notices its new limit")

    def restore_room(self):
        self.evaluate(f"rabbit_disk_monitor:set_disk_free_limit({50 * MIB})")
        wait_until(lambda: not self.has_alarm(), PATIENCE_SECONDS, "the alarm ends")

    def has_alarm(self):
        return self.evaluate("rabbit_alarm:get_local_alarms()") != "[]"

    def evaluate(self, expression):
        with socket.socket(socket.AF_UNIX) as evaluator:
            evaluator.settimeout(PATIENCE_SECONDS)
            evaluator.connect(self._socket_path)
            evaluator.sendall(base64.b64encode(f"{expression.rstrip().removesuffix('.')}.".encode()) + b"\n")
            with evaluator.makefile() as answer:
                return answer.read()

    # Warnings

    def sample(self, is_complete):
        """Returns the first sample that has the queues' sizes, and of which `is_complete` holds."""

        def read_json(expression, **_):
            return json.loads(base64.b64decode(self.evaluate(expression).split('"')[1]))

        def complete_sample():
            samples.append(Sampler(read_json, self.cluster.name(1)).take(True))
            return samples[-1].members[0].footprints is not None and is_complete(samples[-1])

        samples = []
        try:
            wait_until(complete_sample, PATIENCE_SECONDS / 3, "a sample that shows the mistake")
        except AssertionError as error:
            raise AssertionError(f"{error}: {samples[-1]}") from None
        return samples[-1]

    def sample_with(self, names, is_complete=lambda queue: True):
        """Returns the first sample that has these queues, if `is_complete` holds of each."""

        def has_all(sample):
            queues = queues_of(sample)
            return all(name in queues and is_complete(queues[name]) for name in names)

        return self.sample(has_all)

    def follow(self, *steps):
        """Adds each step's row to the section that its text names, and types each step's command."""
        may_merge = any("merge the two definitions" in step.text for step in steps)
        for step in steps:
            if step.row:
                self._add(re.search(r'"(\w+)"', step.text)[1], json.loads(step.row), may_merge)
            if step.command:
                self._type(step.command)

    def _add(self, section, row, may_merge):
        rows = self._definitions.setdefault(section, [])
        namesake = next((other for other in rows if other["name"] == row["name"] and "pattern" in other), None)
        if namesake and may_merge:
            namesake["definition"] |= row["definition"]
        else:
            rows.append(row)

    def _type(self, command):
        arguments = shlex.split(command)
        if arguments == ["provision"]:
            self._file.write_text(json.dumps(self._definitions))
            arguments += ["--yes", "--file", str(self._file)]
        print(self.cluster.ask(1, *arguments))


class Watcher:
    """Judges a real sample every second, with so little patience that each warning is due within a few of them."""

    def __init__(self, broker, kind, patience=0.02):
        self._broker = broker
        self._kind = kind
        self._watched = Watched(step=1, author=Author("rabbit@a", ClusterKind.HOSTS, patience))

    def look(self):
        """Returns the active warnings by the name of their subject."""
        time.sleep(self._watched.step)
        self._watched.run(lambda _: self._broker.sample(bool), self._watched.step)
        warnings = self._watched.report.warnings
        return {warning.subject.name: warning for warning in warnings if warning.kind == self._kind}

    def begin(self, *names):
        """Waits until each of these has had a warning, and returns those warnings."""
        seen = {}
        try:
            wait_until(
                lambda: seen.update(self.look()) or seen.keys() >= set(names), PATIENCE_SECONDS / 3, "they begin"
            )
        finally:
            for warning in seen.values():
                print(*warning_lines(warning, PLAIN), sep="\n")
        return seen

    def end(self):
        wait_until(lambda: not self.look(), PATIENCE_SECONDS / 3, "the warnings end")


def close(connection):
    with suppress(AMQPError):
        connection.close()


def queues_of(sample):
    return {queue.name: queue for queue in sample.queues if queue.vhost == VHOST}


def warnings_of(kind, sample_at, minutes=17, patience=1.0):
    """Returns the warnings of this kind by the name of their subject. `sample_at` gets the seconds until the end."""
    watched = Watched(author=Author("rabbit@a", ClusterKind.HOSTS, patience))
    end = minutes * MINUTE
    watched.run(lambda seconds: sample_at(end - seconds), end + watched.step)
    warnings = {warning.subject.name: warning for warning in watched.report.warnings if warning.kind == kind}
    for warning in warnings.values():
        print(*warning_lines(warning, PLAIN), sep="\n")
    return warnings


def with_queues(sample, change):
    return replace(sample, queues=tuple(map(change, queues_of(sample).values())))


def rows_of(*warnings):
    """Returns the steps that add a policy or a queue, and those that apply them.

    The steps of all warnings go side by side, so that one command applies a row of each.
    """
    stages = {}
    for warning in warnings:
        steps = [step for step in warning.remedy if step.command == "provision" or '"vhost"' in step.row]
        stage = 0
        for step in reversed(steps):
            stage -= bool(step.command)
            stages.setdefault(stage, []).append(step)
    ordered = []
    for _, steps in sorted(stages.items()):
        if rows := [step for step in steps if step.row]:
            ordered += [*rows, max((step for step in steps if step.command), key=lambda step: len(step.text))]
    return ordered


def policy_of(warning):
    """Returns the definition of the policy that the warning suggests, or None."""
    rows = (json.loads(step.row) for step in warning.remedy if step.row)
    return next((row["definition"] for row in rows if "pattern" in row), None)


def commands_of(warning):
    return [step for step in warning.remedy if step.command and step.command != "provision"]


def said(warning):
    return " ".join(step.text for step in warning.remedy)
