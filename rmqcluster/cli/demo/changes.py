"""Rolls out changes to the demo for `up`, `scale`, `rotate` and `restart`: check, plan, ask, and apply.

`link` is the demo's directory as the operator names it, which may be a symbolic link to the real one.
"""

from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path

from rmqcluster.base.commands import DEMO, Command
from rmqcluster.base.process.programs import Completed
from rmqcluster.cli import rollout
from rmqcluster.cli.rollout import PlanOptions
from rmqcluster.cli.runner import recorded
from rmqcluster.cli.session import Session
from rmqcluster.cli.terminal import ended_in_order, say, waiting_for
from rmqcluster.cli.watch.reading import ManagerFacts, read_everything
from rmqcluster.cli.watch.survey import survey_output
from rmqcluster.cluster.status.model import Status
from rmqcluster.deploy.demo import change, layout, rabbitmq, rotation, state, upgrade
from rmqcluster.deploy.demo.change import DemoRequest
from rmqcluster.deploy.demo.platform import NUMBERS, DemoPlatform, WantedDemo
from rmqcluster.deploy.demo.state import DemoState
from rmqcluster.deploy.rollout import moves, publishing
from rmqcluster.deploy.rollout.definitions import may_fill_queues
from rmqcluster.deploy.rollout.loop import Rollout
from rmqcluster.deploy.rollout.message_probe import with_messages_through
from rmqcluster.deploy.rollout.model import Consent, RolloutPlan
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.rollout.rotation import CERTIFICATES, chosen, is_continued
from rmqcluster.errors import ExitCode, RmqclusterError
from rmqcluster.operate.definitions.provisioning import provision_demo


def new(link: Path, request: DemoRequest, options: PlanOptions) -> int:
    """Show the plan for a demo that does not exist yet, for `up --plan`, and return the exit code.

    Nothing is created or downloaded. Without `--plan`, `bring_up` in `deployment.py` creates the demo itself.
    """
    return rollout.show(change.first_plan(request), options, unchanged="", where=f"demo in {link.absolute()}")


def send_first_messages(link: Path) -> bool:
    """Send a test message through each member of a new demo, and print the results. Return False if one failed."""
    platform = _platform(state.load(link))
    observed = with_messages_through(platform, Observer(platform).observe(), NUMBERS)
    say("\n".join(publishing.results(observed)))
    return moves.after_first_messages(observed) is None


def up(link: Path, request: DemoRequest, options: PlanOptions) -> int:
    """Plan the requested change of an existing demo, and roll it out unless only the plan is wanted.

    Returns the exit code. Raises OperationRefused, or the error that ended the rollout.
    """
    owner = layout.find_owner()
    demo = state.load(link)
    scripts = rabbitmq.wanted(demo, request.rabbitmq or rabbitmq.AUTO, lambda line: say(line, err=options.as_json))
    rabbitmq.check_readable(scripts, owner)
    if not options.only_plan:
        # This adds what a stopped demo of an earlier rmqcluster lacks, such as accounts. It does not upgrade RabbitMQ.
        demo = upgrade.apply(demo, owner)
    with waiting_for("the plan", say) as progress:
        # When it gets `progress`, this first starts the stopped processes that the plan depends on, such as Redis.
        platform, plan = change.planned(demo, request, scripts, _platform, None if options.only_plan else progress)
    return _carry_out(platform, plan, options, str(DEMO))


def rotate(link: Path, names: Sequence[str], options: PlanOptions, *, everything: bool) -> int:
    """Roll out new values for the named secrets, as `up` does, or continue a rotation that was interrupted."""
    demo = state.load(link)
    variables = chosen(names, rotation.variables(demo), everything=everything)
    observed = Observer(_platform(demo)).observe()
    options = replace(options, agreed=(Consent.NEW_SECRET,))
    if is_continued(variables, observed, str(DEMO), {}):
        say("continuing the rotation that was interrupted", err=options.as_json)
        return up(link, DemoRequest(), options)
    return up(link, DemoRequest(secrets=rotation.fresh(variables), renew=CERTIFICATES in variables), options)


def restart(link: Path, options: PlanOptions) -> int:
    """Restart the members in a rollout that keeps their files, their number and their version of RabbitMQ."""
    platform = _platform(state.load(link))
    return _carry_out(platform, change.ordered_restart(platform), options, str(Command("restart")))


def _carry_out(platform: DemoPlatform, plan: RolloutPlan, options: PlanOptions, command: str) -> int:
    """Show the plan and, unless only that is wanted, get consent and roll it out. Return the exit code.

    `command` is what continues an interrupted rollout. If an error finds the demo with an unfinished change of its size
    or of its RabbitMQ series, the message also says how to withdraw that. Other changes get no such advice.
    """
    try:
        where = f"demo in {platform.demo.directory}, with {rabbitmq.of_demo(platform.demo, say)}"
        code = rollout.show(plan, options, unchanged="the demo is already running", where=where)
        if options.only_plan:
            return code
        plan = rollout.agree(plan, options)
        platform.commit()  # saves the wanted state, so that a later `up` continues the change
        if plan.steps or plan.not_compared or plan.follows_unfinished:
            with ended_in_order(), recorded(is_rollout=True), waiting_for("the members", say) as progress:
                platform.say = progress
                plan = Rollout(platform, plan, command, progress).run(yes=options.yes)
        platform.tidy()  # removes members beyond the wanted size, and records the end of any rotation
    except RmqclusterError as error:
        undo_command = change.way_back(platform.demo)
        advice = f"\nThe demo has an unfinished change. To withdraw it, type: {undo_command}" if undo_command else ""
        raise type(error)(f"{error}{advice}") from error
    has_filled_queues = may_fill_queues(plan) and Observer(platform).survey().full_queues
    return rollout.report_drift(plan, options) or int(ExitCode.DEGRADED if has_filled_queues else ExitCode.OK)


def stop_losses(link: Path) -> list[str]:
    """Return a line for each queue that would lose transient messages if the demo stopped now."""
    return Observer(_platform(state.load(link))).stop_losses()


def has_only_full_queues(demo: DemoState) -> bool:
    """Tell whether full queues are all that keeps the demo from being healthy. No wait would change that."""
    has_full_queues = bool(Observer(_platform(demo)).survey().full_queues)
    return has_full_queues and read_status(ignore_full_queues=True).exit_code == ExitCode.OK


def read_status(*, ignore_full_queues: bool = False) -> Status:
    session = Session(demo=True)
    with closing(session.store):
        return read_everything(session, ManagerFacts((), "", None), ignore_full_queues=ignore_full_queues)


def _platform(demo: DemoState, wanted: WantedDemo | None = None) -> DemoPlatform:
    return DemoPlatform(demo, wanted, layout.find_owner(), say, _survey, provision_demo)


def _survey(arguments: Sequence[str]) -> Completed:
    return Completed(0, survey_output(Session(demo=True), arguments))
