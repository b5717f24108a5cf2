"""`demo up`, `scale` and `restart` on an existing demo: check, plan, ask, roll out."""

import json
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from pathlib import Path

from rmqcluster.cli import rollout
from rmqcluster.cli.hints import hint, say
from rmqcluster.cli.rollout import PlanOptions
from rmqcluster.cli.session import Session
from rmqcluster.cli.terminal import ended_in_order, waiting_for
from rmqcluster.cli.watch.survey import survey, surveyed
from rmqcluster.config.settings import TlsMode
from rmqcluster.demo import acts, change, layout, rabbitmq, rotation, setups, state, tasks, tls, upgrade
from rmqcluster.demo.platform import DemoPlatform, WantedDemo
from rmqcluster.demo.state import DemoState
from rmqcluster.errors import ExitCode, OperationRefused, RmqclusterError
from rmqcluster.rollout.loop import Rollout, request_restart
from rmqcluster.rollout.model import Consent, Intent, RolloutPlan, Step, StepKind
from rmqcluster.rollout.platform import CommandOutput
from rmqcluster.rollout.questions import Observer
from rmqcluster.rollout.rotation import CERTIFICATES, chosen, is_continued

UP, RESTART = "make demo", "make restart TARGET=demo"


@dataclass(frozen=True, slots=True)
class DemoRequest:
    """None keeps what the demo has."""

    size: int | None = None
    rabbitmq: str | None = None
    tasks: bool | None = None
    secrets: Mapping[str, bytes] = field(default_factory=dict, repr=False)
    tls: TlsMode | None = None  # the goal, which may be two changes away
    renew: bool = False


def new(link: Path, request: DemoRequest, options: PlanOptions) -> int:
    """Show the plan for a demo that does not exist yet. Downloads nothing."""
    size, choice = request.size or acts.DEFAULT_SIZE, request.rabbitmq or rabbitmq.SYSTEM
    rabbitmq.check_choice(choice)
    parts = [
        ("redis", "epmd", *(f"rmq{number + 1}" for number in range(size))),
        *([("tasks",)] if request.tasks else []),
    ]
    steps = tuple(Step(StepKind.DEPLOY, names, f"deploy {', '.join(names)}") for names in parts)
    with_tls = "" if request.tls in (None, TlsMode.OFF) else f" and TLS {request.tls}"
    plan = RolloutPlan((f"a new demo of {size} nodes, with RABBITMQ={choice}{with_tls}",), steps)
    return rollout.show(plan, options, unchanged="", where=f"demo in {link.absolute()}")


def up(link: Path, request: DemoRequest, options: PlanOptions) -> int:
    """Returns the exit code of `--plan`. Raises OperationRefused, or what ended the rollout."""
    owner, demo = layout.find_owner(), state.load(link)
    scripts = rabbitmq.wanted(demo, request.rabbitmq or rabbitmq.AUTO, lambda words: say(words, err=options.as_json))
    rabbitmq.check_readable(scripts, owner)
    if not options.only_plan:
        demo = upgrade.apply(demo, owner)
    with_tasks = tasks.are_wanted(demo) if request.tasks is None else request.tasks
    new_secrets = rotation.pending(demo) | dict(request.secrets)
    files, mode = setups.wanted_files(demo), tls.next_mode(demo, request.tls)
    wanted = WantedDemo(request.size or demo.size, scripts, files, with_tasks, new_secrets, mode, request.renew)
    with waiting_for("the plan", say) as tell:
        checks = change.checked(demo, wanted)
        if not (options.only_plan or checks.refusals):
            demo = change.made_whole(demo, wanted, owner, tell)
        platform = DemoPlatform(demo, wanted, owner, say, _survey)
        plan = change.with_consent(Observer(platform).plan(), demo, wanted)
    plan = replace(plan, refusals=checks.refusals + plan.refusals, warnings=checks.warnings + plan.warnings)
    plan = replace(plan, afterwards=(*plan.afterwards, *tls.remaining(request.tls, mode)))
    return _carry_out(platform, plan, options, UP)


def rotate(link: Path, names: Sequence[str], options: PlanOptions, *, everything: bool) -> int:
    """Like `up`, with new secrets; or with those of a rotation that was interrupted."""
    demo = state.load(link)
    variables = chosen(names, rotation.variables(demo), everything=everything)
    found = Observer(DemoPlatform(demo, None, layout.find_owner(), say, _survey)).observe()
    options = replace(options, agreed=(Consent.NEW_SECRET,))
    if is_continued(variables, found, UP, {}):
        say("continuing the rotation that was interrupted", err=options.as_json)
        return up(link, DemoRequest(), options)
    return up(link, DemoRequest(secrets=rotation.fresh(variables), renew=CERTIFICATES in variables), options)


def restart(link: Path, options: PlanOptions) -> int:
    """Like `up`, for members that keep their files, size and RabbitMQ."""
    demo = state.load(link)
    continues = bool(Intent.from_text(demo.intent).restart) and demo.redis.is_up and demo.epmd.is_up
    if not (acts.is_running(demo) or continues):
        raise OperationRefused(f"not all parts of the demo run. Type: {UP}, which starts what is missing")
    platform = DemoPlatform(demo, None, layout.find_owner(), say, _survey)
    request_restart(platform)
    plan = Observer(platform).plan()
    if edited := sorted({name for one in demo.nodes for name in setups.edited(demo, one)}):
        plan = replace(plan, warnings=(f"the edits of {', '.join(edited)} take effect only with: {UP}",))
    return _carry_out(platform, plan, options, RESTART)


def _carry_out(platform: DemoPlatform, plan: RolloutPlan, options: PlanOptions, command: str) -> int:
    plan = replace(plan, afterwards=tuple(map(hint, plan.afterwards)), refusals=tuple(map(hint, plan.refusals)))
    try:
        code = rollout.show(plan, options, unchanged="the demo is already running", where=_where(platform.demo))
        if options.only_plan:
            return code
        rollout.agree(plan, options)
        platform.commit()
        if plan.steps:
            with ended_in_order(), waiting_for("the members", say) as tell:
                platform.say = tell
                Rollout(platform, plan, command, tell).run(yes=options.yes)
        platform.tidy()
    except RmqclusterError as error:
        back = change.way_back(platform.demo)
        more = f"\nThe demo has an unfinished change. To withdraw it, type: {back}" if back else ""
        raise type(error)(f"{error}{more}") from error
    return int(ExitCode.OK)


def _where(demo: DemoState) -> str:
    return f"demo in {demo.directory}, with {rabbitmq.of_demo(demo, say)}"


def _survey(arguments: Sequence[str]) -> CommandOutput:
    """The `survey` command within this process."""
    given, session = survey.make_context("survey", list(arguments)).params, Session(demo=True)
    with closing(session.store):
        return CommandOutput(0, json.dumps(surveyed(session, given["note"], given["node"], given["end_note"])), "")
