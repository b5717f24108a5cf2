"""What is wanted of a demo, the plan for it, and what is known to fail before the cluster is asked."""

import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from rmqcluster import __version__
from rmqcluster.base.commands import DEMO, DemoCommand
from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import Say, printable
from rmqcluster.broker.conf import validation
from rmqcluster.broker.version import Scripts
from rmqcluster.cluster.core import versions
from rmqcluster.deploy.demo import (
    acts,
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
    watch,
)
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.demo.platform import NUMBERS, SERVICES, TASKS, DemoPlatform, WantedDemo
from rmqcluster.deploy.demo.state import MARKER, DemoState, NodeState, tls_environment
from rmqcluster.deploy.rollout.loop import request_restart
from rmqcluster.deploy.rollout.model import SIZES, Consent, Intent, RolloutPlan, Step, StepKind
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.rollout.results import last_words
from rmqcluster.errors import ConfigurationError, NotRunning, OperationRefused

VALIDATE_SECONDS = 120.0
TOO_OLD = (
    "this demo is older than tasks, and gets their accounts when all members start together. "
    "Type {} for each member, then try again; the data stays"
)


@dataclass(frozen=True, slots=True)
class DemoRequest:
    """None keeps what the demo has."""

    size: int | None = None
    rabbitmq: str | None = None
    tasks: bool | None = None
    secrets: Mapping[str, bytes] = field(default_factory=dict, repr=False)
    tls: TlsMode | None = None  # the goal, which may be two changes away
    renew: bool = False
    quorum_vhosts: str | None = None  # "" for none
    remove_leftovers: bool = False
    settings: passed_on.Values = field(default_factory=dict, repr=False)


def first_plan(request: DemoRequest) -> RolloutPlan:
    """For a demo that does not exist yet. Downloads nothing."""
    size, choice = request.size or acts.DEFAULT_SIZE, request.rabbitmq or rabbitmq.SYSTEM
    rabbitmq.check_choice(choice)
    parts = [(*SERVICES, *list(NUMBERS)[:size])]
    parts += [(proxy.NAME,)] if proxy.is_installed() else []
    parts += [(TASKS,)] if request.tasks else []
    steps = tuple(Step(StepKind.DEPLOY, names, f"deploy {', '.join(names)}") for names in parts)
    with_tls = "" if request.tls in (None, TlsMode.OFF) else f" and TLS {request.tls}"
    return RolloutPlan((f"a new demo of {size} nodes, with --rabbitmq {choice}{with_tls}",), steps)


def planned(
    demo: DemoState,
    request: DemoRequest,
    scripts: Scripts,
    platform_for: Callable[[DemoState, WantedDemo], DemoPlatform],
    say: Say | None,
) -> tuple[DemoPlatform, RolloutPlan]:
    """With `say`, it first starts what the plan depends on; without, it changes nothing."""
    with_tasks = tasks.are_wanted(demo) if request.tasks is None else request.tasks
    new_secrets = rotation.pending(demo) | dict(request.secrets)
    files, mode = setups.wanted_files(demo), tls.next_mode(demo, request.tls)
    wanted = WantedDemo(request.size or demo.size, scripts, files, with_tasks, new_secrets, mode, request.renew)
    wanted = replace(
        wanted,
        quorum_vhosts=demo.quorum_vhosts if request.quorum_vhosts is None else request.quorum_vhosts,
        settings={**passed_on.read(demo.settings_directory()), **request.settings},
    )
    checks = checked(demo, wanted)
    if say and not checks.refusals:
        demo = made_whole(demo, wanted, layout.find_owner(), say)
    target = platform_for(demo, wanted)
    plan = with_consent(Observer(target, remove_leftovers=request.remove_leftovers).plan(), demo, wanted)
    plan = replace(plan, refusals=checks.refusals + plan.refusals, warnings=checks.warnings + plan.warnings)
    return target, replace(plan, afterwards=(*plan.afterwards, *tls.remaining(request.tls, mode)))


def ordered_restart(target: DemoPlatform) -> RolloutPlan:
    """The plan of a restart, which is stored with `commit`. Raises OperationRefused."""
    demo = target.demo
    continues = bool(Intent.from_text(demo.intent).restart) and demo.redis.is_up and demo.epmd.is_up
    if not (acts.is_running(demo) or continues):
        raise OperationRefused(f"not all parts of the demo run. To start what is missing, type: {DEMO}")
    request_restart(target)
    plan = Observer(target).plan()
    edited = sorted({name for one in demo.nodes for name in setups.edited(demo, one)})
    return (
        replace(plan, warnings=(f"the edits of {', '.join(edited)} take effect only with: {DEMO}",)) if edited else plan
    )


def validated(demo: DemoState, scripts: Scripts) -> tuple[list[str], list[str]]:
    """Problems and warnings of the user's files, also if they were not edited. Changes nothing."""
    files, with_tasks = setups.wanted_files(demo), tasks.are_wanted(demo)
    return _validated(demo, WantedDemo(demo.size, scripts, files, with_tasks, tls=demo.tls))


def checked(demo: DemoState, wanted: WantedDemo) -> RolloutPlan:
    """Only its refusals and warnings. Changes nothing."""
    problems, warnings = _findings(demo, wanted)
    if wanted.tasks and upgrade.lacks_accounts(demo) and any(one.is_up for one in demo.nodes):
        problems.append(TOO_OLD.format(DemoCommand("kill 1")))
    problems += filter(None, (_disk_refusal(demo, one, wanted) for one in demo.nodes if not one.is_up))
    return RolloutPlan(refusals=tuple(problems), warnings=tuple(warnings))


def made_whole(demo: DemoState, wanted: WantedDemo, owner: Owner, say: Say) -> DemoState:
    """Start what the plan depends on. Only a cluster that runs can tell whether it may be upgraded or resized,
    and take a new cookie.

    A member that does not come back is left to the rollout, as the change may be its cure.
    """
    demo = acts.start_services(demo, owner, say)
    is_upgrade = all(_series(demo, one) < _target(wanted) for one in demo.nodes)
    if acts.is_running(demo) or not (is_upgrade or wanted.secrets or wanted.size != len(demo.nodes)):
        return demo
    demo = acts.start_missing(demo, owner, say)
    with suppress(NotRunning):
        numbers = [one.number for one in demo.nodes]
        watch.await_members(demo, numbers, say, acts.READY_SECONDS, held_seconds=acts.HELD_SECONDS)
    return demo


def with_consent(plan: RolloutPlan, demo: DemoState, wanted: WantedDemo) -> RolloutPlan:
    """A later series than the demo has agreed to may come from a variable that is merely exported."""
    if _target(wanted) <= (versions.series(rabbitmq.of_demo(demo).version) or (0, 0)):
        return plan
    steps = (
        replace(one, consent=one.consent or Consent.IRREVERSIBLE) if NUMBERS.keys() & one.names else one
        for one in plan.steps
    )
    return replace(plan, steps=tuple(steps))


def way_back(demo: DemoState) -> str:
    """The command that withdraws a stored size or version which the members have not reached; "" if there is none."""
    used = [rabbitmq.of_demo(setups.of_node(demo, one)).series for one in demo.nodes if one.is_up]
    count = len(demo.nodes)
    nearest = min((size for size in SIZES if size != demo.size), key=lambda size: abs(size - count))
    options = [f"--nodes {nearest}"] if count != demo.size else []
    if used and demo.rabbitmq_series and demo.rabbitmq_series not in used:
        options.append(f"--rabbitmq {used[0]}")
    return str(DemoCommand(" ".join(["up", *options]))) if options else ""


def _findings(demo: DemoState, wanted: WantedDemo) -> tuple[list[str], list[str]]:
    """RabbitMQ's parser takes seconds and reads no definitions, so it is spared the files that all members run on."""
    edited = {name for member in demo.nodes for name in setups.edited(demo, member)}
    if all(_is_current(demo, member, wanted) for member in demo.nodes):
        if not edited:
            return [], []
        if edited == {setups.DEFINITIONS} and all(member.is_up for member in demo.nodes):
            with suppress(ConfigurationError, OSError):  # the whole validation explains it
                return _reviewed(demo, wanted)
    return _validated(demo, wanted)


def _is_current(demo: DemoState, one: NodeState, wanted: WantedDemo) -> bool:
    """Is it known to have been started by this rmqcluster, with known files and the wanted series and TLS mode?"""
    is_known = not setups.of_node(demo, one).unknown and (one.is_up or one.setup is not None)
    is_known = is_known and one.tls.mode is wanted.tls and one.release == __version__
    return is_known and _series(demo, one) == _target(wanted)


def _target(wanted: WantedDemo) -> versions.Series:
    return versions.series(wanted.scripts.version) or (0, 0)


def _series(demo: DemoState, one: NodeState) -> versions.Series:
    return versions.series(rabbitmq.of_demo(setups.of_node(demo, one)).version) or (0, 0)


@contextmanager
def _wanted_environment(demo: DemoState, wanted: WantedDemo) -> Iterator[dict[str, str]]:
    """That of a member with the user's files and the wanted RabbitMQ."""
    scripts, first = wanted.scripts, replace(demo.nodes[0], setup=None)
    target = replace(demo, rabbitmq_directory=str(scripts.directory), rabbitmq_series=scripts.series)
    environment = node.environment(target, first)
    del environment[MARKER]  # it is no process of that member
    environment["RABBITMQ_CONFIG_FILES"] = str(demo.node_directory(first.number) / plugin_ports.OTHER_FILES)
    if (demo.directory / setups.PLUGINS).exists():
        environment["RABBITMQ_ENABLED_PLUGINS_FILE"] = str(demo.directory / setups.PLUGINS)
    with tempfile.TemporaryDirectory(prefix="rmqcluster-validate-") as scratch:
        if wanted.tls is not TlsMode.OFF:
            environment |= _with_tls(demo, first, wanted.tls, Path(scratch))
        yield environment


def _reviewed(demo: DemoState, wanted: WantedDemo) -> tuple[list[str], list[str]]:
    """As `_validated`, with the checks that start no process. Raises ConfigurationError and OSError."""
    with _wanted_environment(demo, wanted) as environment:
        settings = load(environment, None)
        findings = validation.validate(settings, wanted.scripts, environment, with_parser=False)
    warnings = dict.fromkeys([*settings.warnings, *findings.warnings])
    return [*map(printable, findings.problems)], [*map(printable, warnings)]


def _validated(demo: DemoState, wanted: WantedDemo) -> tuple[list[str], list[str]]:
    """Problems and warnings of the user's files, by the wanted RabbitMQ."""
    with _wanted_environment(demo, wanted) as environment:
        said = platform.run(("validate", "--json"), environment, demo.directory, VALIDATE_SECONDS)
    try:
        found = parse_json(said.out)
        return list(map(str, found["problems"])), list(map(str, found["warnings"]))
    except (ValueError, KeyError, TypeError):
        return [f"the files in {demo.directory} could not be validated: {last_words(said)}"], []


def _with_tls(demo: DemoState, one: NodeState, mode: TlsMode, scratch: Path) -> dict[str, str]:
    """Before the demo has certificates, throwaway ones stand in: nothing is written until the operator agrees."""
    if not demo.tls_file("member").exists():
        owner = layout.find_owner()
        demo = tls.issue(replace(demo, directory=layout.make_directory(scratch, owner, 0o700)), owner)
    return tls_environment(demo, tls.with_ports(demo, one), mode)


def _disk_refusal(demo: DemoState, one: NodeState, wanted: WantedDemo) -> str:
    """For a member that cannot be asked. Missing flags are no reason: the rollout enables them."""
    if (disk := platform.disk_of(demo, one)) is None:
        return ""
    last = disk.marker.version if disk.marker else None
    found = versions.disk_refusal(wanted.scripts.version, last, None if last else disk.flags)
    return f"{one.name}: {found.why}. To do: {found.fix}" if found else ""
