"""What the fence would do to a vhost, as caveats and refusals. It is asked for the plan, and again before the fence."""

import math
from collections.abc import Iterator
from dataclasses import replace
from functools import partial

from rmqcluster.base.commands import STATUS
from rmqcluster.base.config.keyring import keyring
from rmqcluster.base.retry import Retry
from rmqcluster.broker.definitions.conversion import Concern, ConcernKind, ConversionPlan
from rmqcluster.broker.node.conversion_steps import ConversionSteps, VhostSurvey
from rmqcluster.cluster.control import members
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.upkeep import listed
from rmqcluster.errors import CommandFailed
from rmqcluster.operate.broker_choice import evaluator, preferring
from rmqcluster.operate.session import Session

ASK_SECONDS = 10.0
RECONNECT_SECONDS = 3.0
SHORT_TTL_SECONDS = 30.0  # named whatever the estimate: some clients take long to reconnect


def steps_on(session: Session, view: StoreView, run: str) -> ConversionSteps:
    cookie = keyring(session.settings).own or session.settings.cookie
    return ConversionSteps(evaluator(session, cookie), preferring(members.listed(view), *members.serving(view)), run)


def surveyed(session: Session, plan: ConversionPlan) -> ConversionPlan:
    """The plan, with what its fences would do. Changes nothing. Raises CommandFailed if no broker answers."""
    if plan.refusals or not plan.queues:
        return plan
    names: dict[str, list[str]] = {}
    for queue in plan.queues:
        names.setdefault(queue.vhost, []).append(queue.name)
    ask = partial(steps_on(session, session.store.snapshot(), "").survey, names, away_seconds(plan.pause_seconds))
    surveys = Retry(ASK_SECONDS, 0.5, (CommandFailed,)).call(ask)
    notes = tuple(note for survey in surveys for note in caveats(survey, plan.pause_seconds))
    refused = tuple(refusal for survey in surveys for refusal in refusals(survey))
    return replace(plan, caveats=plan.caveats + notes, refusals=refused)


def away_seconds(pause_seconds: float) -> float:
    """How long a consumer may be away, given the estimate of the pause."""
    return 1.5 * pause_seconds + RECONNECT_SECONDS


def refusals(survey: VhostSurvey) -> Iterator[Concern]:
    for queue in survey.queues:
        if queue.doomed:
            count = f"{queue.doomed:,} unacknowledged message{'s' * (queue.doomed != 1)}"
            words = f"{count} past or near the end of the TTL would expire when the consumer is disconnected"
            fix = "wait until they are acknowledged; stopping the consumer would lose them too"
            yield Concern(ConcernKind.TTL, words, fix, survey.vhost, queue.name)
        if queue.strangers:
            words = f"a consumer inside the broker cannot be disconnected ({listed(tuple(queue.strangers))})"
            yield Concern(ConcernKind.LINK, words, "stop it, or the plugin that runs it", survey.vhost, queue.name)
    for shovel in survey.shovels:
        if shovel.restarts is False:
            words = f"the shovel {shovel.name} would be stopped for good, since its reconnect delay is 0"
            yield Concern(ConcernKind.LINK, words, "give it a delay, or delete it", survey.vhost)


def caveats(survey: VhostSurvey, pause_seconds: float) -> Iterator[Concern]:
    short_ms = 1000 * max(SHORT_TTL_SECONDS, 2 * away_seconds(pause_seconds))
    for queue in survey.queues:
        if not queue.answers:
            words = "it could not be checked for unacknowledged messages that would expire"
            yield Concern(ConcernKind.UNKNOWN, words, f"see: {STATUS}", survey.vhost, queue.name)
        elif queue.expires_ms is not None and queue.expires_ms < short_ms and not (queue.is_delay or queue.doomed):
            seconds = max(1, math.ceil(queue.expires_ms / 1000))
            words = f"messages in it expire within {seconds} s, and may do so while its consumers are kept out"
            yield Concern(ConcernKind.TTL, words, "", survey.vhost, queue.name)
    for shovel in survey.shovels:
        if shovel.restarts is None:
            words = f"the shovel {shovel.name} is stopped, and it is unknown whether it restarts"
            yield Concern(ConcernKind.LINK, words, "check it afterwards", survey.vhost)
        elif shovel.counts:
            words = f"the shovel {shovel.name} restarts, and counts the messages after which it ends from 0 again"
            yield Concern(ConcernKind.LINK, words, "let it end first", survey.vhost)
        elif shovel.is_local:
            words = f"the local shovel {shovel.name} is stopped for the pause, and may then repeat unconfirmed messages"
            yield Concern(ConcernKind.LINK, words, "", survey.vhost)
