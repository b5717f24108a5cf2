"""`rmqcluster entrypoint`: starts a member's supervisor. This is the only place that connects its parts.

The order of the start matters:

1. Install the signal handlers.
2. Read the configuration, whose secret files may be readable only by root.
3. Give up root.
4. Open the HTTP port, so that the health check is answered during any wait.
5. Lock the data directory.
6. Finish moving old data aside if that was interrupted, and write the cookie and the other files.
7. Only then start the loop, which registers in Redis and boots the broker.

One step changes the volume before 4 and 5: `volume.create_directory()` creates the directory that holds the lock file.

A `Stepper` is a worker thread that calls one `step` function again and again.
"""

# Python would import these codecs on first use. By then we have given up root, and may be unable to read the
# interpreter's directories.
import encodings.ascii
import encodings.idna
import encodings.unicode_escape  # noqa: F401
import os
import socket
import time
import uuid
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from signal import SIGINT, SIGTERM
from typing import Any

from rmqcluster.base.commands import PLAIN, Here
from rmqcluster.base.config.host_settings import handed_over
from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.process.children import Child, Children
from rmqcluster.base.process.interpreter import Interpreter
from rmqcluster.base.process.lock import DirectoryLock
from rmqcluster.base.process.memory import share_heap
from rmqcluster.base.process.notify import NotifySocket, ServiceManager
from rmqcluster.base.process.privileges import BROKER_USER, confine, step_down
from rmqcluster.base.process.reserve import raise_limit
from rmqcluster.base.process.signals import Wakeup
from rmqcluster.broker.admin.definitions_comparison import Complete
from rmqcluster.broker.admin.life import signs_of_life
from rmqcluster.broker.admin.login_check import LoginChecker
from rmqcluster.broker.admin.management import ManagementApi
from rmqcluster.broker.admin.provision import Provisioner
from rmqcluster.broker.conf import generated, operator_files, review
from rmqcluster.broker.conf.decided_keys import sift
from rmqcluster.broker.conf.endpoints import management_endpoint
from rmqcluster.broker.conf.env import tool_environment
from rmqcluster.broker.http import ManagementClient
from rmqcluster.broker.node import janitor
from rmqcluster.broker.node.boot import RabbitProcess
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.broker.node.file_check import FileChecker
from rmqcluster.broker.node.files import DataVolume
from rmqcluster.broker.node.move_mark import refuse_marked
from rmqcluster.broker.node.replay_checkpoints import CheckpointWriter
from rmqcluster.broker.node.shortage import find_shortage
from rmqcluster.broker.version import Scripts, find_scripts
from rmqcluster.broker.workload.sampler import Sampler
from rmqcluster.cluster.core.differences import MemberFiles, member_files
from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.core.records import Identity, Snapshot
from rmqcluster.cluster.core.task_health import TaskHealth
from rmqcluster.cluster.store import backup_records, history_exchange
from rmqcluster.cluster.store import client as store_client
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.errors import ConfigurationError, ExitCode, IdentityRefused, RmqclusterError, Stopped
from rmqcluster.supervisor.agent.act import Parts
from rmqcluster.supervisor.agent.agent import Agent
from rmqcluster.supervisor.agent.budget import StopBudget
from rmqcluster.supervisor.agent.disk_probe import DiskProbe
from rmqcluster.supervisor.agent.file_watch import FileWatch
from rmqcluster.supervisor.agent.journal import Journal
from rmqcluster.supervisor.agent.keeper import Keeper, finisher, forwarder, heir
from rmqcluster.supervisor.agent.login_watch import LoginWatch
from rmqcluster.supervisor.agent.news import report_deleted_queues
from rmqcluster.supervisor.agent.prober import Prober
from rmqcluster.supervisor.agent.store_worker import StoreWorker
from rmqcluster.supervisor.agent.supervisor import Supervisor
from rmqcluster.supervisor.agent.threads import LongActRunner, Stepper
from rmqcluster.supervisor.agent.timed_volume import TimedVolume
from rmqcluster.supervisor.agent.watcher import LISTEN_SECONDS, ExpiryWatcher, Watcher
from rmqcluster.supervisor.agent.watches import CertificateWatch, JanitorWatch, KhepriWatch, NameWatch
from rmqcluster.supervisor.agent.workload_watch import WorkloadWatch
from rmqcluster.supervisor.api.lookups import Ask, lookups, only_when_ready
from rmqcluster.supervisor.api.server import ApiServer
from rmqcluster.supervisor.api.task_health import TaskWatch, as_deployed, read_task_health
from rmqcluster.supervisor.api.witness import Witness
from rmqcluster.supervisor.notify.delivery import Courier
from rmqcluster.supervisor.run.history import HistoryService
from rmqcluster.supervisor.run.installation import InstallationWatch
from rmqcluster.supervisor.run.links import LinkService
from rmqcluster.supervisor.run.loss_watch import LossWatch
from rmqcluster.supervisor.run.notifier import Notifier
from rmqcluster.supervisor.run.replay_log import CheckpointWatch, ReplayLogKeeper
from rmqcluster.supervisor.run.site_watch import SiteWatch
from rmqcluster.supervisor.run.start import failure_recorded, settle_cookie

JOURNAL_SECONDS = 0.4  # how long the log may take to flush at exit; a part of `budget.RESERVE_SECONDS`


class LockingSpawner:
    """Starts child processes, and lets the broker inherit the lock on the data directory.

    The directory then stays locked for as long as either the supervisor or its broker lives.
    """

    def __init__(self, children: Children, lock: DirectoryLock, journal: Journal) -> None:
        self._children = children
        self._lock = lock
        self._journal = journal

    def spawn(self, argv: Sequence[str], **options: Any) -> Child:
        is_broker = Path(argv[0]).name == "rabbitmq-server"
        inherited_fds = (self._lock.fileno(),) if is_broker else ()
        child = self._children.spawn(argv, pass_fds=inherited_fds, **options)
        if is_broker:
            self._record(child.pid)
        return child

    def _record(self, pid: int) -> None:
        """Write the broker's pid into the lock file, for the next supervisor in case this one is killed.

        A failure is only logged, because the lock works without the pid.
        """
        try:
            self._lock.record_broker(pid)
        except OSError as error:
            self._journal.say(f"the lock file does not name broker pid {pid}: {error}", kind="trouble")


def run_entrypoint(environ: Mapping[str, str] | None = None) -> int:
    """Run one member until it stops, and return the exit code. An expected error is logged without a traceback."""
    # Advice normally spells its commands for the shell of this process, with options such as `--demo`. A member's
    # advice is read elsewhere, so it uses the plain spelling, which the program that shows it then adapts.
    Here.shell = PLAIN
    environment = dict(os.environ if environ is None else environ)
    journal = Journal(*_log_settings(environment))
    # Install the signal handlers first, because the kernel drops a SIGTERM to a PID 1 that has no handler for it.
    with Wakeup() as wakeup, closing(Interpreter()) as python:
        share_heap()  # All threads share one malloc arena, to save memory. It has to precede the first thread.
        journal.start()
        try:
            host_variables = handed_over(environment)
            environment |= host_variables
            os.environ.update(host_variables)  # for those that libraries read, such as SSL_CERT_FILE
            journal.actor, journal.style = _log_settings(environment)
            settings = load(environment)
            with failure_recorded(settings):
                step_down(BROKER_USER, [settings.paths.home, settings.paths.mnesia_base])
                confine()  # No core dumps, which would hold secrets, and no privileges through setuid programs.
                raise_if_stopped(wakeup, "before anything was started")
                return _supervise(settings, environment, journal, wakeup, python)
        except RmqclusterError as error:
            for line in str(error).splitlines():
                journal.say(line, kind="stopped" if error.exit_code == ExitCode.OK else "refused")
            return int(error.exit_code)
        finally:
            journal.stop(JOURNAL_SECONDS)


def _log_settings(environment: Mapping[str, str]) -> tuple[str, str]:
    """Return the node's name and the style for the log, which has to work even if the settings are invalid."""
    return environment.get("RABBITMQ_NODENAME", socket.gethostname()), environment.get("RMQCLUSTER_LOG", "")


def raise_if_stopped(wakeup: Wakeup, when: str) -> None:
    """Raise Stopped if SIGTERM or SIGINT has arrived. This is for the time before the loop handles signals."""
    if {SIGTERM, SIGINT} & wakeup.drain():
        raise Stopped(f"stopped on request {when}")


@dataclass(frozen=True, slots=True)
class Site:
    """The settings and resources that exist before the supervisor's parts are assembled."""

    settings: Settings
    environment: Mapping[str, str]
    journal: Journal
    instance: str  # a random id of this run of the supervisor
    volume: DataVolume
    children: Children
    wakeup: Wakeup  # wakes the loop, for a signal or from another thread
    lock: DirectoryLock
    notify: NotifySocket  # receives the broker's sd_notify messages
    http: ApiServer
    systemd: ServiceManager

    @property
    def conf_directory(self) -> Path:
        return self.volume.state_dir / "conf.d"


def _supervise(
    settings: Settings, environment: Mapping[str, str], journal: Journal, wakeup: Wakeup, python: Interpreter
) -> int:
    """Check the configuration, take over the volume, and run the supervisor. Return its exit code."""
    # `raise_limit` raises the limit on file descriptors, which the broker inherits, and warns if it stays too low.
    for warning in (*settings.warnings, *raise_limit()):
        journal.say(warning, kind="warning")
    # `sift` reads the operator's rabbitmq.conf, and is called here only for its errors: settings that would move the
    # broker's data have to be refused before the volume is touched.
    sift(settings.paths)
    review.check_tls(settings, settings.host)
    instance = uuid.uuid4().hex
    volume = DataVolume(settings)
    volume.create_directory()
    refuse_marked(settings.paths.mnesia_base)
    volume.read()  # an invalid marker is reported before anything starts
    children = Children(adopt_orphans=True)
    lock = DirectoryLock(volume.state_dir, instance)
    http = ApiServer(settings)
    with ExitStack() as stack:
        # The lock is released last, because a process that is waiting for it needs the HTTP port too.
        stack.callback(lock.close)
        stack.callback(http.stop)
        lock_directory(settings, journal, wakeup, lock, http)
        refuse_marked(settings.paths.mnesia_base)  # a move may have held the lock until now
        volume.prepare()
        disk = volume.read()
        # When a cluster is adopted, its old broker may still be running. No supervisor started it, so it holds no
        # lock.
        if disk.adopting and (signs := signs_of_life({settings.node: ()}, settings.epmd_port)):
            raise IdentityRefused(f"{signs[0]}. Stop it before rmqcluster takes over its data")
        # Write the Erlang cookie for the broker. During a rotation, this chooses between the old and the new one.
        settle_cookie(settings, disk.marker, journal)
        notify = stack.enter_context(closing(NotifySocket()))
        systemd = stack.enter_context(closing(ServiceManager(environment)))
        site = Site(settings, environment, journal, instance, volume, children, wakeup, lock, notify, http, systemd)
        return _run(site, python)


def lock_directory(settings: Settings, journal: Journal, wakeup: Wakeup, lock: DirectoryLock, http: ApiServer) -> None:
    """Start the HTTP server and lock the data directory.

    While it waits for the lock, it still answers the health check and obeys a request to stop. If the HTTP port cannot
    be opened at first, it is tried again once the lock is held, and nothing answers until then.
    """
    activity = "takes its data directory"

    def report_wait(text: str) -> None:
        nonlocal activity
        activity = text
        journal.say(text, kind="waiting")

    def pause(seconds: float) -> None:
        http.starting(activity)
        wakeup.wait(seconds)
        raise_if_stopped(wakeup, "while waiting for the data directory")

    try:
        http.start()
    except ConfigurationError:
        # If the previous supervisor has the port, it becomes free together with the directory.
        activity = "the HTTP port may be the old instance's"
    lock.acquire(2 * settings.policy.ttl_seconds, report_wait, pause)
    http.starting("reads its configuration")
    if not http.is_running:
        http.start()


def _run(site: Site, python: Interpreter) -> int:
    """Create and connect the supervisor's parts, run its loop, and return the exit code."""
    settings = site.settings
    policy = site.settings.policy
    find_installed = partial(find_scripts, site.environment, settings.rabbitmq_dir)
    scripts = find_installed()
    site = replace(site, environment=scripts.first_on_path(site.environment))
    ctl = Ctl(settings, site.children, scripts, site.environment)
    view_socket = ctl.use_socket(site.notify.view_path)
    api = ManagementApi(settings, by_command=ctl.broker_facts, view_socket=view_socket)
    provisioner = _provisioner(site, scripts, ctl)
    connect = partial(store_client.connect, retries_soon=True)
    store = RedisStore(
        settings, node=settings.node, instance=site.instance, connect=connect, follow_seconds=LISTEN_SECONDS
    )
    worker = StoreWorker(store, policy, time, site.instance)
    prober = Prober(api, policy, time)
    long_acts = LongActRunner(site.wakeup.wake, site.journal)
    broker = _broker_process(site, scripts, ctl, prober)
    volume = TimedVolume(site.volume, settings.paths.mnesia_base)
    # The provisioner is the agent's `Commands` port, through which it runs all its commands on the broker.
    parts = Parts(store, worker, prober, volume, broker, provisioner, long_acts, site.journal, time)
    agent = Agent(_identity(site, provisioner), policy, parts)
    agent.parse_backups = backup_records.parse
    agent.follow_installation = InstallationWatch(find_installed, scripts, broker, ctl, site.journal).follow
    provisioner.members = lambda: member_files(agent.snapshot.observation) if agent.snapshot else MemberFiles()
    provisioner.on_deleted_queues = partial(report_deleted_queues, settings.node, site.journal, worker.submit)
    history = _history(site, agent, ctl, worker)
    watcher = Watcher(store, lambda: worker.wake(), history.history.add)
    steppers = _steppers(site, store, worker, prober, watcher) + _disk_steppers(site, agent) + history.steppers
    steppers += [*_name_and_certificate_steppers(site, agent), _link_stepper(site, agent, ctl, broker)]

    steppers += [*_replay_steppers(site, agent, ctl), _site_stepper(site, agent, ctl)]
    workload = _workload_watch(site, agent, ctl, store)
    steppers.append(Stepper("workload", workload.step, site.journal))
    janitor_watch = _janitor_watch(site, ctl, worker)
    khepri_watch = _khepri_watch(site, ctl)
    steppers += [_woken_by(janitor_watch, "janitor", site), _woken_by(khepri_watch, "khepri", site)]
    login_watch = _login_watch(site, agent, ctl, worker)
    steppers.append(_woken_by(login_watch, "logins", site))
    task_watch = TaskWatch(partial(_read_tasks, settings, agent))
    steppers.append(Stepper("tasks", task_watch.step, site.journal))

    def snapshot(tasks: TaskHealth) -> Snapshot | None:
        """Return the last tick's snapshot, completed with what the other threads have found."""
        latest = agent.snapshot
        return latest and replace(
            latest, past=watcher.past(), events=watcher.events, workload=workload.report, tasks=tasks
        )

    # The courier delivers each notification in a child process. `lasting_health` omits brief faults of the tasks.
    courier = Courier(site.children, python, site.environment, ca=settings.notify_ca)
    notifier = Notifier(settings, lambda: snapshot(task_watch.lasting_health), courier, worker.submit, site.journal)
    steppers += notifier.steppers()
    routes = lookups(only_when_ready(api.ask_own, lambda: prober.active), _scheduler(settings.scheduler))
    # The witness answers HAProxy's question whether the brokers have dropped their links to another member.
    witness = Witness(ctl.unlinked_from, worker.submit)
    site.http.attach(lambda: snapshot(task_watch.health), store, routes, witness.answer)
    # Each keeper runs one background process when it is needed: the forwarder moves a migration's messages, the heir
    # signs the journal of an earlier release's migration, and the finisher completes an abandoned conversion.
    jobs = (forwarder(), heir(settings), finisher())
    keepers = [Keeper(job, settings, site.environment, python, site.children, site.journal) for job in jobs]
    _follow_ticks(agent, site, history, [*keepers, janitor_watch, khepri_watch, login_watch])
    raise_if_stopped(site.wakeup, "before its broker was started")
    budget = StopBudget(policy.stop_seconds, time.monotonic, lambda: broker.state().stop_progressed_at)
    supervisor = Supervisor(
        agent, broker, site.children, site.wakeup, site.notify, worker, steppers, site.journal, budget
    )
    with closing(history):
        return supervisor.run()


def _history(site: Site, agent: Agent, ctl: Ctl, worker: StoreWorker) -> HistoryService:
    """Create the lasting history, with the thread that adds the purges and deletions of queues to it."""
    service = HistoryService(site.settings, site.volume.state_dir / "history", site.journal)
    worker.keep = service.history.keep
    agent.unfinished_rollout = lambda: service.unfinished_rollout
    site.http.serve_history(service.history, partial(history_exchange.answer, service.history, site.settings))
    losses = LossWatch(lambda: agent.snapshot, ctl.read_json, service.history, worker.submit, site.journal, time)
    service.steppers.append(Stepper("losses", losses.step, site.journal))
    return service


def _provisioner(site: Site, scripts: Scripts, ctl: Ctl) -> Provisioner:
    """Check the operator's files, and create the provisioner of their definitions."""
    settings = site.settings
    operator_files.check_terms(settings, site.children, tool_environment(settings, site.environment))
    definitions = operator_files.checked_file(settings, scripts)
    for warning in review.warnings(settings, scripts):
        site.journal.say(warning, kind="warning")

    def completing(with_settings: Settings) -> Complete:
        return partial(operator_files.provisioned, with_settings, scripts.version)

    return Provisioner(settings, definitions, ctl, completing(settings), completing=completing)


def _broker_process(site: Site, scripts: Scripts, ctl: Ctl, prober: Prober) -> RabbitProcess:
    return RabbitProcess(
        site.settings,
        LockingSpawner(site.children, site.lock, site.journal).spawn,
        scripts,
        inherited=site.environment,
        monotonic=time.monotonic,
        conf_directory=site.conf_directory,
        forward=site.journal.broker_line,
        notify_socket=str(site.notify.path),
        on_membership_hint=lambda: prober.wake(),  # a lambda, because `_steppers` sets `wake` only later
        close_sockets=ctl.close_sockets,
    )


def _name_and_certificate_steppers(site: Site, agent: Agent) -> list[Stepper]:
    """Create the threads that check the peers' host names and, with TLS, the certificates' expiry."""
    names = NameWatch(lambda: agent.snapshot)
    agent.name_trouble = names.trouble
    steppers = [Stepper("names", names.step, site.journal)]
    if site.settings.tls.is_on:
        certificates = CertificateWatch(site.settings.tls)
        agent.tls_state = lambda: certificates.state
        steppers.append(Stepper("certificates", certificates.step, site.journal))
    return steppers


def _link_stepper(site: Site, agent: Agent, ctl: Ctl, broker: RabbitProcess) -> Stepper:
    """Create the thread that measures this member's links and stalls, and let other supervisors ask for the result."""
    links = LinkService(site.settings, ctl.read_json, lambda: broker.pid, site.journal)
    links.watch.on_news = site.wakeup.wake
    agent.link_watch = links.watch
    site.http.serve_links(links.answer)
    return Stepper("links", links.step, site.journal)


def _disk_steppers(site: Site, agent: Agent) -> list[Stepper]:
    """Create the threads that probe the disk and check the broker's files.

    They are separate, so that a long check of the files is not mistaken for a disk that hangs.
    """
    probe = DiskProbe(site.settings.paths.mnesia_base, site.volume.state_dir, site.lock, time, find_shortage)
    files = FileWatch(FileChecker(site.volume), site.journal)
    files_stepper = Stepper("files", files.step, site.journal)
    files.wake = files_stepper.wake
    files.on_answer = site.wakeup.wake
    agent.disk_health = probe.health
    agent.file_watch = files
    return [Stepper("disk", probe.step, site.journal), files_stepper]


def _observed(agent: Agent) -> Observation | None:
    return agent.snapshot.observation if agent.snapshot else None


def _site_stepper(site: Site, agent: Agent, ctl: Ctl) -> Stepper:
    watch = SiteWatch(ctl.read_json, partial(_observed, agent))
    agent.site_phase = watch.phase
    return Stepper("site", watch.step, site.journal)


def _replay_steppers(site: Site, agent: Agent, ctl: Ctl) -> list[Stepper]:
    observed = partial(_observed, agent)
    keeper = ReplayLogKeeper(site.settings, site.volume, observed)
    checkpoints = CheckpointWatch(keeper, CheckpointWriter(ctl.read_json), observed)
    agent.replay_log = checkpoints.state
    return [Stepper("replay log", keeper.step, site.journal), Stepper("checkpoints", checkpoints.step, site.journal)]


def _read_tasks(settings: Settings, agent: Agent) -> TaskHealth:
    """Ask the task schedulers for their health, and take into account how many of them `up` has deployed."""
    health = read_task_health(settings.scheduler, os.environ)
    return as_deployed(health, settings.scheduler, agent.snapshot.observation.store if agent.snapshot else None)


def _janitor_watch(site: Site, ctl: Ctl, worker: StoreWorker) -> JanitorWatch:
    settings = site.settings
    ensure = partial(janitor.ensure, ctl.read_json, peer_timeout_seconds=settings.peer_timeout_seconds)
    return JanitorWatch(ensure, settings.remove_temporary_queues, site.journal, settings.node, worker.submit)


def _khepri_watch(site: Site, ctl: Ctl) -> KhepriWatch:
    remove_from_file = partial(generated.remove_pause_minority, site.conf_directory)
    return KhepriWatch(remove_from_file, ctl.ignore_partitions, site.journal)


def _login_watch(site: Site, agent: Agent, ctl: Ctl, worker: StoreWorker) -> LoginWatch:
    settings = site.settings
    checker = LoginChecker(settings, ctl.read_json)
    watch = LoginWatch(checker.check, settings.login_check_seconds, settings.node, worker.submit)
    agent.login_checks = watch.checks
    return watch


def _woken_by(watch: JanitorWatch | KhepriWatch | LoginWatch, name: str, site: Site) -> Stepper:
    """Create the thread that runs the steps of `watch`, and let `watch` wake it."""
    stepper = Stepper(name, watch.step, site.journal)
    watch.wake = stepper.wake
    return stepper


def _workload_watch(site: Site, agent: Agent, ctl: Ctl, store: RedisStore) -> WorkloadWatch:
    return WorkloadWatch(
        lambda: agent.snapshot,
        Sampler(ctl.read_json, site.settings.node).take,
        store,
        site.journal,
        patience=site.settings.warning_patience,
        is_plain_container=site.settings.setup.is_plain,
    )


def _follow_ticks(
    agent: Agent, site: Site, history: HistoryService, followers: list[Keeper | JanitorWatch | KhepriWatch | LoginWatch]
) -> None:
    """Pass the result of each tick on to the HTTP server, to systemd's watchdog and to the `followers`."""

    def on_starting(activity: str) -> None:
        site.http.starting(activity)
        site.systemd.alive(activity)

    def on_snapshot(snapshot: Snapshot) -> None:
        history.follow(snapshot)
        site.http.wake()
        site.systemd.alive(": ".join(filter(None, (snapshot.decision.state, snapshot.decision.reason))))
        if snapshot.observation.stop_asked_at is not None:
            site.systemd.extend_stop()  # The rules end a shutdown that makes no progress.
        for follower in followers:
            follower.follow(snapshot.observation)

    agent.sign_of_life = on_starting
    agent.on_snapshot = on_snapshot


def _scheduler(address: tuple[str, int] | None) -> Ask | None:
    """Return a function that GETs a path from the task scheduler, or None if no scheduler is configured."""
    if address is None:
        return None
    host, port = address
    return lambda path, seconds: ManagementClient(f"{host}:{port}", seconds=seconds).get(path)


def _identity(site: Site, provisioner: Provisioner) -> Identity:
    settings = site.settings
    predecessor = site.lock.predecessor
    return Identity(
        me=settings.node,
        instance=site.instance,
        host=settings.host_id,
        management=f"{settings.host}:{management_endpoint(settings).port}",
        http=f"{settings.host}:{settings.http_port}",
        predecessor=predecessor.instance if predecessor else None,
        wanted_stamp=provisioner.stamp,
        origin=provisioner.origin,
        applications=provisioner.applications,
        notifies=bool(settings.notify_url),
    )


def _steppers(site: Site, store: RedisStore, worker: StoreWorker, prober: Prober, watcher: Watcher) -> list[Stepper]:
    """Create the threads that read Redis, probe the brokers, and listen for Redis' events and expired keys.

    This also sets callbacks on `worker` and `prober`: `wake` makes their threads step at once, and a new reading or
    answer wakes the main loop.
    """
    store_stepper = Stepper("store", worker.step, site.journal)
    broker_stepper = Stepper("prober", prober.step, site.journal)
    peers_stepper = Stepper("prober of peers", prober.step_peers, site.journal)
    events_stepper = Stepper("watcher", watcher.step, site.journal)
    expiry_stepper = Stepper("expiry", ExpiryWatcher(store, store_stepper.wake).step, site.journal)

    def wake_probers() -> None:
        broker_stepper.wake()
        peers_stepper.wake()

    worker.wake = store_stepper.wake
    prober.wake = wake_probers
    worker.on_reading = prober.on_answer = site.wakeup.wake
    return [store_stepper, broker_stepper, peers_stepper, events_stepper, expiry_stepper]
