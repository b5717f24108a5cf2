"""Plans a change of the demo: works out what is wanted, checks it, and returns the plan for a rollout.

A `DemoRequest` has what the user asked for, and a `WantedDemo` completes that with what the demo already has. The
checks here need no running cluster, and find mistakes such as invalid files. `Scripts` is an installation of RabbitMQ,
and a *series* is its version without the patch number. A member's *setup* is what it was started with, including its
own copies of the user's files.
"""

import os
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from rmqcluster import __version__
from rmqcluster.base.commands import DEMO, DemoCommand
from rmqcluster.base.config.applications import application_variables
from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.text import Say, printable
from rmqcluster.broker.conf import validation
from rmqcluster.broker.version import Scripts, find_scripts
from rmqcluster.cluster.core import versions
from rmqcluster.deploy.backups.service_setup import is_wanted
from rmqcluster.deploy.demo import (
    acts,
    backups,
    layout,
    node,
    passed_on,
    platform,
    plugin_ports,
    proxy,
    rabbitmq,
    rotation,
    setups,
    tasks,
    tls,
    upgrade,
    version_naming,
    watch,
)
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.demo.platform import NUMBERS, SERVICES, TASKS, DemoPlatform, WantedDemo
from rmqcluster.deploy.demo.state import MARKER, DemoState, NodeState, tls_environment
from rmqcluster.deploy.rollout import named_version
from rmqcluster.deploy.rollout.loop import request_restart
from rmqcluster.deploy.rollout.model import SIZES, Consent, Intent, RolloutPlan, Step, StepKind
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.rollout.results import validation_findings
from rmqcluster.errors import ConfigurationError, NotRunning, OperationRefused

VALIDATE_SECONDS = 120.0
TOO_OLD = "this demo is older than tasks, and gets their accounts when `up` starts it after a `down`. The data stays"


@dataclass(frozen=True, slots=True)
class DemoRequest:
    """What a command asks to change about the demo. A field that is None keeps what the demo has."""

    size: int | None = None
    rabbitmq: str | None = None  # the value of --rabbitmq
    tasks: bool | None = None
    secrets: Mapping[str, bytes] = field(default_factory=dict, repr=False)  # new values, by file name
    tls: TlsMode | None = None  # the final mode, which may take two changes to reach
    renew: bool = False  # issue new certificates
    quorum_vhosts: str | None = None  # "" for none
    remove_leftovers: bool = False
    settings: passed_on.Values = field(default_factory=dict, repr=False)
    backup_settings: backups.Values | None = field(default=None, repr=False)  # None unless the command is `up`
    saved: acts.SavedDemo | None = field(default=None, repr=False)  # for a new demo that is another's standby


def first_plan(request: DemoRequest) -> RolloutPlan:
    """Return the plan for creating a demo that does not exist yet, without downloading anything."""
    size = request.size or acts.DEFAULT_SIZE
    choice = request.rabbitmq or rabbitmq.SYSTEM
    rabbitmq.check_choice(choice)
    groups = [(*SERVICES, *list(NUMBERS)[:size])]
    groups += [(proxy.NAME,)] if proxy.is_installed() else []
    groups += [(TASKS,)] if request.tasks else []
    groups += [(backups.NAME,)] if is_wanted(first_backup_settings(request)) else []
    steps = tuple(Step(StepKind.DEPLOY, names, f"deploy {', '.join(names)}") for names in groups)
    with_tls = "" if request.tls in (None, TlsMode.OFF) else f" and TLS {request.tls}"
    plan = RolloutPlan((f"a new demo of {size} nodes, with --rabbitmq {choice}{with_tls}",), steps)
    return replace(plan, refusals=_installed_version_refusals(request)) if choice == rabbitmq.SYSTEM else plan


def _installed_version_refusals(request: DemoRequest) -> tuple[str, ...]:
    """Return why a new demo may not run the installed RabbitMQ unasked."""
    try:
        scripts = find_scripts(os.environ)
    except ConfigurationError:  # `up` says how to get one
        return ()
    advice = version_naming.advice(scripts, request.rabbitmq, request.settings)
    refusal = named_version.refusal(scripts.version, advice)
    return (refusal,) if refusal else ()


def first_backup_settings(request: DemoRequest) -> backups.Values:
    """Return the backup service's settings for a new demo. Raises ConfigurationError."""
    return backups.wanted(backups.OF_NEW_DEMO, request.backup_settings or {})


def planned(
    demo: DemoState,
    request: DemoRequest,
    scripts: Scripts,
    platform_for: Callable[[DemoState, WantedDemo], DemoPlatform],
    say: Say | None,
) -> tuple[DemoPlatform, RolloutPlan]:
    """Plan the requested change of an existing demo, and return the platform that can apply it, with the plan.

    With `say`, first start the processes that the plan depends on, unless the checks refuse the change. Without `say`,
    nothing in the demo is started or changed.
    """
    with_tasks = tasks.are_wanted(demo) if request.tasks is None else request.tasks
    new_secrets = rotation.pending(demo) | dict(request.secrets)
    files = setups.wanted_files(demo)
    mode = tls.next_mode(demo, request.tls)
    renew = request.renew or (mode is not TlsMode.OFF and tls.needs_renewal(demo))
    wanted = WantedDemo(request.size or demo.size, scripts, files, with_tasks, new_secrets, mode, renew)
    wanted = replace(
        wanted,
        quorum_vhosts=demo.quorum_vhosts if request.quorum_vhosts is None else request.quorum_vhosts,
        settings={**passed_on.read(demo.settings_directory()), **request.settings},
        backup_settings=backups.wanted(backups.stored(demo), request.backup_settings or {}),
    )
    wanted = replace(wanted, naming_advice=version_naming.advice(scripts, request.rabbitmq, wanted.settings))
    checks = checked(demo, wanted)
    if say and not checks.refusals:
        demo = made_whole(demo, wanted, layout.find_owner(), say)
    demo_platform = platform_for(demo, wanted)
    plan = with_consent(Observer(demo_platform, remove_leftovers=request.remove_leftovers).plan(), demo, wanted)
    plan = replace(plan, refusals=checks.refusals + plan.refusals, warnings=checks.warnings + plan.warnings)
    ca_notice = tls.new_authority_notice(demo) if renew else ()
    offers = () if request.backup_settings is None else backups.offers(wanted.backup_settings)
    afterwards = (*plan.afterwards, *ca_notice, *tls.remaining(request.tls, mode), *offers)
    return demo_platform, replace(plan, afterwards=afterwards)


def ordered_restart(target: DemoPlatform) -> RolloutPlan:
    """Order a restart of all members on this platform, and return its plan.

    The order is saved only by the platform's `commit`. Raises OperationRefused if a part of the demo does not run,
    unless this continues an interrupted restart.
    """
    demo = target.demo
    continues = bool(Intent.from_text(demo.intent).restart) and demo.redis.is_up and demo.epmd.is_up
    if not (acts.is_running(demo) or continues):
        raise OperationRefused(f"not all parts of the demo run. To start what is missing, type: {DEMO}")
    request_restart(target)
    plan = Observer(target).plan()
    edited_files = sorted({name for member in demo.nodes for name in setups.edited(demo, member)})
    return (
        replace(plan, warnings=(f"the edits of {', '.join(edited_files)} take effect only with: {DEMO}",))
        if edited_files
        else plan
    )


def validated(demo: DemoState, scripts: Scripts) -> tuple[list[str], list[str]]:
    """Validate the user's files, even unedited ones, and return the problems and warnings. Nothing is changed."""
    files = setups.wanted_files(demo)
    with_tasks = tasks.are_wanted(demo)
    settings = passed_on.read(demo.settings_directory())
    return _validated(demo, WantedDemo(demo.size, scripts, files, with_tasks, tls=demo.tls, settings=settings))


def checked(demo: DemoState, wanted: WantedDemo) -> RolloutPlan:
    """Make the checks that need no running cluster, and return a plan with only their refusals and warnings.

    Nothing is changed.
    """
    problems, warnings = _findings(demo, wanted)
    if wanted.tasks and upgrade.lacks_accounts(demo) and any(member.is_up for member in demo.nodes):
        problems.append(TOO_OLD)
    problems += filter(None, (_disk_refusal(demo, member, wanted) for member in demo.nodes if not member.is_up))
    return RolloutPlan(refusals=tuple(problems), warnings=tuple(warnings))


def made_whole(demo: DemoState, wanted: WantedDemo, owner: Owner, say: Say) -> DemoState:
    """Start Redis and epmd. Also start the stopped members if the change is an upgrade, a resize or a rotation.

    Only a running cluster can tell whether it may be upgraded or resized, and only a running one can take a new cookie.
    A member that does not come back is left to the rollout, because the change may be what fixes it.
    """
    demo = acts.start_services(demo, owner, say)
    is_upgrade = all(_series(demo, member) < _target(wanted) for member in demo.nodes)
    if acts.is_running(demo) or not (is_upgrade or wanted.secrets or wanted.size != len(demo.nodes)):
        return demo
    demo = acts.start_missing(demo, owner, say)
    with suppress(NotRunning):
        numbers = [member.number for member in demo.nodes]
        watch.await_members(demo, numbers, say, acts.READY_SECONDS, held_seconds=acts.HELD_SECONDS)
    return demo


def with_consent(plan: RolloutPlan, demo: DemoState, wanted: WantedDemo) -> RolloutPlan:
    """Make the steps that touch members need consent, if the wanted series is later than the demo's recorded one.

    The user may not have meant to upgrade: the series can come from a variable that merely happens to be exported.
    """
    if _target(wanted) <= (versions.series(rabbitmq.of_demo(demo).version) or (0, 0)):
        return plan
    # `plan.transient` still asks about a discard whose mark is replaced.
    steps = (
        replace(step, consent=Consent.IRREVERSIBLE)
        if NUMBERS.keys() & step.names and step.consent in (None, Consent.DISCARD)
        else step
        for step in plan.steps
    )
    return replace(plan, steps=tuple(steps))


def way_back(demo: DemoState) -> str:
    """Return the command that cancels a recorded change of size or series which the members have not reached.

    Return "" if there is no such change.
    """
    running_series = [rabbitmq.of_demo(setups.of_node(demo, member)).series for member in demo.nodes if member.is_up]
    member_count = len(demo.nodes)
    nearest_size = min((size for size in SIZES if size != demo.size), key=lambda size: abs(size - member_count))
    options = [f"--nodes {nearest_size}"] if member_count != demo.size else []
    if running_series and demo.rabbitmq_series and demo.rabbitmq_series not in running_series:
        options.append(f"--rabbitmq {running_series[0]}")
    return str(DemoCommand(" ".join(["up", *options]))) if options else ""


def _findings(demo: DemoState, wanted: WantedDemo) -> tuple[list[str], list[str]]:
    """Return the problems and warnings of the user's files, with no more validation than the change needs.

    There are two shortcuts if every member `_is_current` and the applications stay. If no file was edited, nothing is
    validated. If only the definitions were edited and all members run, RabbitMQ's parser is skipped, which takes
    seconds and does not read the definitions.
    """
    edited = {name for member in demo.nodes for name in setups.edited(demo, member)}
    stored_applications = application_variables(passed_on.read(demo.settings_directory()))
    has_same_applications = stored_applications == application_variables(wanted.settings)
    if has_same_applications and all(_is_current(demo, member, wanted) for member in demo.nodes):
        if not edited:
            return [], []
        if edited == {setups.DEFINITIONS} and all(member.is_up for member in demo.nodes):
            with suppress(ConfigurationError, OSError):  # the full validation below explains such an error
                return _reviewed(demo, wanted)
    return _validated(demo, wanted)


def _is_current(demo: DemoState, member: NodeState, wanted: WantedDemo) -> bool:
    """Tell whether this release started the member, with known files and the wanted series and TLS mode."""
    is_known = not setups.of_node(demo, member).unknown and (member.is_up or member.setup is not None)
    is_known = is_known and member.tls.mode is wanted.tls and member.release == __version__
    return is_known and _series(demo, member) == _target(wanted)


def _target(wanted: WantedDemo) -> versions.Series:
    """Return the wanted series of RabbitMQ, or (0, 0) if it is unknown."""
    return versions.series(wanted.scripts.version) or (0, 0)


def _series(demo: DemoState, member: NodeState) -> versions.Series:
    """Return the series of RabbitMQ that this member is set up with, or (0, 0) if it is unknown."""
    return versions.series(rabbitmq.of_demo(setups.of_node(demo, member)).version) or (0, 0)


@contextmanager
def _wanted_environment(demo: DemoState, wanted: WantedDemo) -> Iterator[dict[str, str]]:
    """Provide the environment of a member with the user's files and the wanted RabbitMQ, settings and TLS mode."""
    scripts = wanted.scripts
    member = replace(demo.nodes[0], setup=None)  # without a setup, it reads the user's files instead of copies
    with_wanted_rabbitmq = replace(demo, rabbitmq_directory=str(scripts.directory), rabbitmq_series=scripts.series)
    environment = node.environment(with_wanted_rabbitmq, member)
    del environment[MARKER]  # the validation must not be taken for one of that member's processes
    environment["RABBITMQ_CONFIG_FILES"] = str(demo.node_directory(member.number) / plugin_ports.OTHER_FILES)
    if (demo.directory / setups.PLUGINS).exists():
        environment["RABBITMQ_ENABLED_PLUGINS_FILE"] = str(demo.directory / setups.PLUGINS)
    with tempfile.TemporaryDirectory(prefix="rmqcluster-validate-") as scratch:
        owner = layout.find_owner()
        settings_directory = layout.make_directory(Path(scratch), owner, 0o700)
        passed_on.write(settings_directory, wanted.settings, owner)  # the demo stores them only once the user agrees
        stored = passed_on.environment(demo.settings_directory())
        environment = {name: text for name, text in environment.items() if name not in application_variables(stored)}
        environment |= passed_on.environment(settings_directory)
        if wanted.tls is not TlsMode.OFF:
            environment |= _with_tls(demo, member, wanted.tls, Path(scratch))
        yield environment


def _reviewed(demo: DemoState, wanted: WantedDemo) -> tuple[list[str], list[str]]:
    """Return the problems and warnings from those checks of the user's files that start no process.

    Raises ConfigurationError or OSError if the settings or files cannot be read.
    """
    with _wanted_environment(demo, wanted) as environment:
        settings = load(environment, None)
        findings = validation.validate(settings, wanted.scripts, environment, with_parser=False)
    warnings = dict.fromkeys([*settings.warnings, *findings.warnings])
    return [*map(printable, findings.problems)], [*map(printable, warnings)]


def _validated(demo: DemoState, wanted: WantedDemo) -> tuple[list[str], list[str]]:
    """Run `rmqcluster validate` on the user's files with the wanted RabbitMQ, and return its problems and warnings."""
    with _wanted_environment(demo, wanted) as environment:
        result = platform.run(("validate", "--json"), environment, demo.directory, VALIDATE_SECONDS)
    return validation_findings(result, demo.directory)


def _with_tls(demo: DemoState, member: NodeState, mode: TlsMode, scratch: Path) -> dict[str, str]:
    """Return the TLS variables for validating this member in this mode.

    If the demo has no certificates yet, or is due to get new ones, temporary ones are issued into `scratch`, because
    nothing may be written to the demo until the operator agrees.
    """
    if not demo.tls_file("member").exists() or tls.needs_renewal(demo):
        owner = layout.find_owner()
        demo = tls.issue(replace(demo, directory=layout.make_directory(scratch, owner, 0o700)), owner)
    return tls_environment(demo, tls.with_ports(demo, member), mode)


def _disk_refusal(demo: DemoState, member: NodeState, wanted: WantedDemo) -> str:
    """Say why the wanted RabbitMQ may not open the disk of a stopped member, or return "" if it may.

    Missing feature flags are no reason if the disk records its version, because the rollout enables them.
    """
    if (disk := platform.disk_of(demo, member)) is None:
        return ""
    last_version = disk.marker.version if disk.marker else None
    refusal = versions.disk_refusal(wanted.scripts.version, last_version, None if last_version else disk.flags)
    return f"{member.name}: {refusal.why}. To do: {refusal.fix}" if refusal else ""
