"""The deployment for the demo, whose servers are processes on this machine."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from rmqcluster.backups.model.backup import Backup
from rmqcluster.base.commands import Command, DemoCommand
from rmqcluster.base.config import parse, table
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.steps import to_paste
from rmqcluster.base.text import Say
from rmqcluster.cli import connecting, stopping
from rmqcluster.cli.app_environment import AppEnvironment
from rmqcluster.cli.demo import app, changes, logs, parts
from rmqcluster.cli.deployment import refuse_options
from rmqcluster.cli.local.deployment import LocalDeployment
from rmqcluster.cli.log_lines import LogQuery
from rmqcluster.cli.parts import RABBITMQ, REDIS, show_postgres, show_redis
from rmqcluster.cli.rollout import AppOptions, PlanOptions, size_of
from rmqcluster.cli.runner import Question, RunOptions, TypedName, confirm
from rmqcluster.cli.terminal import say, waiting_for
from rmqcluster.cli.validate import CheckResult
from rmqcluster.cli.watch.status import status as cluster_status
from rmqcluster.cluster.status.warnings import summary_line
from rmqcluster.deploy.backups.cluster_files import ClusterFiles
from rmqcluster.deploy.backups.keys import BackupKeys, find_keys
from rmqcluster.deploy.backups.service_setup import destination_of, is_wanted
from rmqcluster.deploy.demo import (
    acts,
    backups,
    change,
    layout,
    passed_on,
    proxy,
    rabbitmq,
    state,
    tasks,
    tls,
    upgrade,
    watch,
)
from rmqcluster.deploy.demo.change import DemoRequest
from rmqcluster.deploy.demo.state import HOST, DemoState
from rmqcluster.destinations.destination import BackupDestination
from rmqcluster.destinations.directory_storage import DirectoryStorage
from rmqcluster.destinations.storage import ReadableStorage
from rmqcluster.errors import ExitCode, OperationRefused, WrongArgument
from rmqcluster.operate.targets.local import DemoTarget

NAME = "demo"  # what has to be typed to confirm `clean`
HEALTHY_SECONDS = 30.0  # how long to wait for a healthy cluster before its status is printed anyway


class Demo(LocalDeployment[DemoTarget]):
    """A real cluster with Redis on this machine, without containers."""

    encrypts_backup_files = False  # `clean` deletes the key, and a file has to outlive that.

    def advice(self, command: str) -> str:
        return {
            "init": f"The demo writes its own files. Type:  {DemoCommand('up')}",
            "build": f"The demo needs no image. Type:  {DemoCommand('up')}",
            "render": f"The demo has no stack file. To see what `up` would do, type:  {Command('up --plan')}",
            "debug": f"Type:  {Command('doctor')}",
            "redis-flush": f"Type:  {Command('shell redis')}",
        }.get(command, f"Type:  {Command('shell postgres')}")

    def member_names(self) -> list[str]:
        return list(self.target.session.brokers)

    def key_directory(self) -> Path:
        return self.target.directory

    def backup_destination(self) -> BackupDestination | None:
        return backups.destination(state.load(self.target.directory))

    def point_storages(self) -> list[ReadableStorage]:
        volume = backups.volume(state.load(self.target.directory))
        return [DirectoryStorage(volume)] if volume.exists() else []

    def directory_for_init(self, typed: Path | None) -> Path:
        raise self.refusal()

    def check(self, *, before_build: bool) -> CheckResult:
        refuse_options("a cluster without images", {"--before-build": "Leave it out, or name a stack with --stack"})
        demo = state.load(self.target.directory)
        scripts = rabbitmq.of_demo(demo, partial(say, err=True))
        return CheckResult(scripts.version, *change.validated(demo, scripts))

    def haproxy(self, port_offset: int) -> int:
        return connecting.print_haproxy(proxy.setup(state.load(self.target.directory)), port_offset)

    def environment(self) -> AppEnvironment:
        return app.environment()

    def up(self, options: PlanOptions, shape: Mapping[str, Any]) -> int:
        refuse_options("the demo", {"--reuse-secrets": "It keeps no secrets that were rotated out: leave it out"})
        refuse_options("the demo", {"--reclaim-volumes": "It has no .env to lose: leave it out"})
        refuse_options("the demo", {"--abandon-database": "It has no host to lose: leave it out"})
        return bring_up(requested(**shape), options)

    def found_standby(self, backup: Backup, saved: ClusterFiles, keys: BackupKeys, options: RunOptions) -> None:
        if "secrets/cookie" not in saved.files:
            raise OperationRefused("refused, nothing was changed: a demo can only be the standby of another demo")
        if acts.is_there(self.target.directory):
            advice = f"Set DEMO_DIR to a new directory, or remove it:  {DemoCommand('clean')}"
            raise OperationRefused(f"refused, nothing was changed: {self.target.name} exists. {advice}")
        say(f"A new demo in {self.target.directory.absolute()} follows the saved one, and admits no application.")
        if options.only_plan:
            return
        confirm(Question(), options)
        size = len({member for queue in backup.contents.queues.values() for member in queue.members})
        has_tasks, mode = backup.manifest.database is not None, "1" if "tls/member.pem" in saved.files else None
        request = requested(str(size or 1), has_tasks, os.environ.get("RABBITMQ"), mode, None)
        settings = {table.HEARTBEAT_URL.name: "", **request.settings, table.FOUND_AS_STANDBY.name: str(True)}
        backup_settings = saved.settings | dict(request.backup_settings or {})
        backup_settings[table.BACKUP_TO.name] = saved.settings[table.BACKUP_TO.name]
        request = replace(request, settings=settings, backup_settings=backup_settings, saved=(saved, keys))
        bring_up(request, PlanOptions(yes=True))

    def scale(self, size: str, options: PlanOptions) -> int:
        """Grow or shrink the existing demo to `size` members, and return the exit code."""
        request = DemoRequest(size_of(size))
        state.load(self.target.directory)  # raises if there is no demo
        return bring_up(request, options)

    def restart(self, options: PlanOptions) -> int:
        """Restart the demo's members one at a time, print the status, and return its exit code.

        With `--plan`, only the plan is printed.
        """
        if options.only_plan:
            return changes.restart(self.target.directory, options)
        with acts.exclusive(self.target.directory):
            changes.restart(self.target.directory, options)
        return _settled_status(state.load(self.target.directory))

    def rotate(self, names: tuple[str, ...], options: PlanOptions, *, everything: bool) -> int:
        """Replace the demo's named secrets, or with `everything` all, print the status, and return its exit code.

        With `--plan`, only the plan is printed.
        """
        if options.only_plan:
            return changes.rotate(self.target.directory, names, options, everything=everything)
        with acts.exclusive(self.target.directory):
            changes.rotate(self.target.directory, names, options, everything=everything)
        return _settled_status(state.load(self.target.directory))

    def app(self, application: AppOptions, *, yes: bool) -> int:
        app.run_app(application)
        return int(ExitCode.OK)

    def dev(self, application: AppOptions) -> None:
        from rmqcluster.cli.demo import dev  # it loads the whole worker

        dev.run(application)

    def down(self, options: RunOptions) -> int:
        if not acts.is_there(self.target.directory):
            return stopping.nothing_to_stop(self.target, options)
        return stopping.down(self.target, options, _stop, partial(changes.stop_losses, self.target.directory))

    def clean(self, typed_name: str | None, options: RunOptions) -> int:
        confirmation = TypedName(f"Type {NAME} to continue", NAME, typed_name, f"--name {NAME}")
        exists = acts.is_there(self.target.directory)
        return stopping.clean(self.target, options, _remove, confirmation, is_deployed=exists)

    def kill(self, node: str) -> None:
        """Kill a member's supervisor and broker, wait until the others have noticed, and suggest what to type next."""
        with acts.exclusive(self.target.directory), waiting_for("the other members", say) as progress:
            acts.kill(self.target.directory, acts.node_number(node), progress)
        say(to_paste("See it", str(DemoCommand("status"))))
        say(to_paste("Bring it back", str(DemoCommand(f"start {acts.node_number(node)}"))))

    def start(self, node: str) -> None:
        """Start a member, wait until it is back in the cluster, and print the status."""
        with waiting_for("the member", say) as progress:
            demo_state = acts.start_or_await(self.target.directory, acts.node_number(node), progress)
        _settled_status(demo_state)

    def logs(self, query: LogQuery) -> int:
        return logs.show(state.load(self.target.directory), query)

    def shell(self, part: str, arguments: Sequence[str]) -> int:
        if part == RABBITMQ:
            return parts.member_shell(self.target, arguments)
        return parts.client(self.target, part).attach(*arguments)

    def show(self, part: str) -> int:
        if part == RABBITMQ:
            return self.show_brokers()
        client = parts.client(self.target, part)
        return show_redis(client.run) if part == REDIS else show_postgres(client.run)

    def ui(self) -> int:
        return connecting.print_consoles(self.target, *parts.consoles(state.load(self.target.directory)))


def requested(
    nodes: str | None, tasks: bool | None, rabbitmq: str | None, with_tls: str | None, quorum_vhosts: str | None
) -> DemoRequest:
    """Build a `DemoRequest` from the options of `up`, and from the environment.

    Raises WrongArgument or ConfigurationError for an invalid value.
    """
    size = None if nodes is None else size_of(nodes)
    tls_mode = tls.mode_of(with_tls) if with_tls else None
    try:
        vhost_list = None if quorum_vhosts is None else ",".join(parse.vhosts(quorum_vhosts))
    except ValueError as allowed:
        raise WrongArgument(f"--quorum-vhosts: give {allowed}") from None
    with_tasks = _tasks_variable() if tasks is None else tasks
    settings = passed_on.requested(os.environ)
    request = DemoRequest(size, rabbitmq, with_tasks, tls=tls_mode, quorum_vhosts=vhost_list, settings=settings)
    return replace(request, backup_settings=backups.requested(os.environ))


def _tasks_variable() -> bool | None:
    """Return the environment variable TASKS as a boolean, or None if it is unset or blank."""
    text = os.environ.get("TASKS", "")
    try:
        return parse.boolean(text) if text.strip() else None
    except ValueError as error:
        raise WrongArgument(f"TASKS has to be {error}") from None


def bring_up(request: DemoRequest, options: PlanOptions) -> int:
    """Create the demo, or roll out the request to the existing one. Then print its health and how to use it.

    Returns the exit code of `status`, or DEGRADED if only a test message failed. With `--plan`, only the plan is
    printed, and the exit code is the plan's.
    """
    demo_path = layout.default_directory()
    request = replace(request, remove_leftovers=options.remove_leftovers)
    _check_new_destination(demo_path, request, only_plan=options.only_plan)
    if options.only_plan:
        return (
            changes.up(demo_path, request, options)
            if acts.is_there(demo_path)
            else changes.new(demo_path, request, options)
        )
    with acts.exclusive(demo_path):
        existed = acts.is_there(demo_path)
        rollout_code = int(ExitCode.OK)
        if existed:
            rollout_code = changes.up(demo_path, request, options)
        else:
            with waiting_for("all members", say) as progress:
                mode = request.tls or TlsMode.OFF
                acts.up(
                    demo_path,
                    request.size,
                    progress,
                    with_tasks=bool(request.tasks),
                    choice=request.rabbitmq,
                    mode=mode,
                    quorum_vhosts=request.quorum_vhosts,
                    settings=request.settings,
                    backup_settings=change.first_backup_settings(request),
                    saved=request.saved,
                )
        demo_state = state.load(demo_path)
    _settle(demo_state)
    if not existed and not changes.send_first_messages(demo_path):
        rollout_code = int(ExitCode.DEGRADED)
    code = max(rollout_code, _say_outcome(demo_state))
    if request.saved is None:
        say("\n".join([*_addresses(demo_state), *tls.remaining(request.tls, demo_state.tls)]))
    return code


def _check_new_destination(demo_path: Path, request: DemoRequest, *, only_plan: bool) -> None:
    """Refuse new settings for the backup service if its destination does not work with them."""
    demo_state = state.load(demo_path) if request.backup_settings and acts.is_there(demo_path) else None
    before = backups.stored(demo_state) if demo_state else backups.OF_NEW_DEMO
    values = backups.wanted(before, request.backup_settings or {})
    if values == before or not is_wanted(values) or (destination := destination_of(Path(), values)) is None:
        return
    from rmqcluster.backups import destination_check  # Its libraries are slow to load.

    keys = (find_keys(demo_state.directory) if demo_state else None) or BackupKeys.generate()
    keys = request.saved[1] if request.saved else keys
    try:
        with waiting_for("the destination", say):
            findings = destination_check.try_out(destination, keys.points, only_plan=only_plan)
    except OperationRefused as problem:
        advice = "Correct it, or unset BACKUP_TO. A demo needs none to restore from an earlier one's points"
        raise OperationRefused(f"refused, nothing was changed: {problem}.\n{advice}") from problem
    for warning in findings.warnings:
        say(f"warning: {warning}", err=True)


def _settle(demo_state: DemoState) -> None:
    """Give a running demo time to become healthy, so that its status rests on no inspection from before a start."""
    if acts.is_running(demo_state):
        with waiting_for("an inspection of the queues", say):
            if not (watch.await_healthy(demo_state, 0) or changes.has_only_full_queues(demo_state)):
                watch.await_healthy(demo_state, HEALTHY_SECONDS)  # if it stays unhealthy, the status says why


def _say_outcome(demo_state: DemoState) -> int:
    """Print the verdict of a healthy demo, or else the whole status. Return the exit code, without full queues."""
    say("")
    reading = changes.read_status()
    if reading.exit_code == ExitCode.OK:
        say("\n".join(filter(None, [reading.headline, summary_line(reading.workload, reading.operator_shell)])))
        return int(ExitCode.OK)
    code = _status()
    say("")
    return int(ExitCode.OK) if code == ExitCode.DEGRADED and changes.has_only_full_queues(demo_state) else code


def _settled_status(demo_state: DemoState) -> int:
    """Print the status after members have started, and return its exit code.

    A restart or a new password can stop shovels until the monitor repairs them, so the verdict has to wait for that.
    """
    _settle(demo_state)
    return _status()


def _status() -> int:
    """Run `rmqcluster --demo status`, and return its exit code."""
    return int(cluster_status.main(["--demo"], standalone_mode=False))


def _addresses(demo_state: DemoState) -> list[str]:
    """Return the paragraphs that end the output of `up`: where to look, how to connect, and what to try next."""
    lines = [f"Live status page:  http://{HOST}:{demo_state.nodes[0].http_port}/", connecting.ui_notice()]
    if upgrade.lacks_accounts(demo_state):
        return lines
    remark = "" if proxy.is_installed() else " to the first member (to fail over, install haproxy and repeat `up`)"
    lines += app.access(demo_state).paragraphs(remark)
    lines += backups.closing_lines(demo_state)
    lines.append(f"See what happens when a member dies:  {DemoCommand(f'kill {min(2, demo_state.size)}')}")
    if tasks.are_wanted(demo_state):
        lines.append(f"Run your functions:  {DemoCommand('app MODULE')}")
    return [*lines, f"Stop the demo and remove its data:  {DemoCommand('clean')}"]


def _stop(progress: Say) -> None:
    """Stop all processes of the demo, and keep its data."""
    demo_path = layout.default_directory()
    with acts.exclusive(demo_path):
        acts.stop(demo_path, progress)


def _remove(progress: Say) -> bool:
    """Stop the demo, if there is one, and remove its data. Return True, as nothing of it is left."""
    demo_path = layout.default_directory()
    if acts.is_there(demo_path):
        with acts.exclusive(demo_path):
            acts.down(demo_path, progress)
    return True
