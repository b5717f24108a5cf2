"""`demo up`, `scale` and `restart` on an existing demo: check, plan, ask, roll out."""

import json
from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path

from rmqcluster.base.commands import DEMO, Command
from rmqcluster.base.process.programs import Completed
from rmqcluster.cli import rollout
from rmqcluster.cli.rollout import PlanOptions
from rmqcluster.cli.session import Session
from rmqcluster.cli.terminal import ended_in_order, say, waiting_for
from rmqcluster.cli.watch.survey import survey, surveyed
from rmqcluster.deploy.demo import change, layout, rabbitmq, rotation, state, upgrade
from rmqcluster.deploy.demo.change import DemoRequest
from rmqcluster.deploy.demo.platform import DemoPlatform, WantedDemo
from rmqcluster.deploy.demo.state import DemoState
from rmqcluster.deploy.rollout.loop import Rollout
from rmqcluster.deploy.rollout.model import Consent, RolloutPlan
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.rollout.rotation import CERTIFICATES, chosen, is_continued
from rmqcluster.errors import ExitCode, RmqclusterError
from rmqcluster.operate.definitions.provisioning import provision_demo


def new(link: Path, request: DemoRequest, options: PlanOptions) -> int:
    """Show the plan for a demo that does not exist yet. Downloads nothing."""
    return rollout.show(change.first_plan(request), options, unchanged="", where=f"demo in {link.absolute()}")


def up(link: Path, request: DemoRequest, options: PlanOptions) -> int:
    """Returns the exit code of `--plan`. Raises OperationRefused, or what ended the rollout."""
    owner, demo = layout.find_owner(), state.load(link)
    scripts = rabbitmq.wanted(demo, request.rabbitmq or rabbitmq.AUTO, lambda words: say(words, err=options.as_json))
    rabbitmq.check_readable(scripts, owner)
    if not options.only_plan:
        demo = upgrade.apply(demo, owner)
    with waiting_for("the plan", say) as tell:
        platform, plan = change.planned(demo, request, scripts, _platform, None if options.only_plan else tell)
    return _carry_out(platform, plan, options, str(DEMO))


def rotate(link: Path, names: Sequence[str], options: PlanOptions, *, everything: bool) -> int:
    """Like `up`, with new secrets; or with those of a rotation that was interrupted."""
    demo = state.load(link)
    variables = chosen(names, rotation.variables(demo), everything=everything)
    found = Observer(_platform(demo)).observe()
    options = replace(options, agreed=(Consent.NEW_SECRET,))
    if is_continued(variables, found, str(DEMO), {}):
        say("continuing the rotation that was interrupted", err=options.as_json)
        return up(link, DemoRequest(), options)
    return up(link, DemoRequest(secrets=rotation.fresh(variables), renew=CERTIFICATES in variables), options)


def restart(link: Path, options: PlanOptions) -> int:
    """Like `up`, for members that keep their files, size and RabbitMQ."""
    platform = _platform(state.load(link))
    return _carry_out(platform, change.ordered_restart(platform), options, str(Command("restart")))


def _carry_out(platform: DemoPlatform, plan: RolloutPlan, options: PlanOptions, command: str) -> int:
    try:
        where = f"demo in {platform.demo.directory}, with {rabbitmq.of_demo(platform.demo, say)}"
        code = rollout.show(plan, options, unchanged="the demo is already running", where=where)
        if options.only_plan:
            return code
        plan = rollout.agree(plan, options)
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


def _platform(demo: DemoState, wanted: WantedDemo | None = None) -> DemoPlatform:
    return DemoPlatform(demo, wanted, layout.find_owner(), say, _survey, provision_demo)


def _survey(arguments: Sequence[str]) -> Completed:
    """The `survey` command within this process."""
    given, session = survey.make_context("survey", list(arguments)).params, Session(demo=True)
    with closing(session.store):
        document = surveyed(session, given["note"], given["node"], given["end_note"], given["login"])
    return Completed(0, json.dumps(document).encode())
