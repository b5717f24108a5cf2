"""Reports the harm that keeping clients out of a vhost would do, as caveats and refusals.

A conversion disconnects a vhost's clients, and keeps them out with a *fence*. A *survey* (`rmqcluster_survey.erl`)
looks for messages that would expire meanwhile, consumers that cannot be disconnected, and shovels that would be
disturbed. It is taken for the plan, and again just before the fence goes up.
"""

import math
from collections.abc import Iterator
from dataclasses import replace
from functools import partial

from rmqcluster.access.broker_choice import evaluator, preferring
from rmqcluster.access.session import Session
from rmqcluster.base.amounts import quantity
from rmqcluster.base.commands import STATUS
from rmqcluster.base.config.keyring import keyring
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import listed
from rmqcluster.broker.definitions.conversion import Concern, ConcernKind, ConversionPlan
from rmqcluster.broker.node.conversion_steps import ConversionSteps, VhostSurvey
from rmqcluster.cluster.control import members
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.errors import CommandFailed

ASK_SECONDS = 10.0  # how long a survey that fails is retried
RECONNECT_SECONDS = 3.0  # the time allowed for a client to reconnect
# A shorter TTL gets a caveat however short the estimated pause is, because some clients are slow to reconnect.
SHORT_TTL_SECONDS = 30.0
DELAY_SECONDS_MAX = 10.0  # how long a step of the conversion waits for a queue's delayed messages


def steps_on(session: Session, view: StoreView, run: str) -> ConversionSteps:
    """Return the object that runs a conversion's steps in the brokers, trying the serving members first.

    `run` identifies this command in the conversion's journal. It may be empty for a survey.
    """
    cookie = keyring(session.settings).own or session.settings.cookie
    return ConversionSteps(evaluator(session, cookie), preferring(members.listed(view), *members.serving(view)), run)


def surveyed(session: Session, plan: ConversionPlan) -> ConversionPlan:
    """Return the plan with the survey's caveats and refusals added. This changes nothing in the cluster.

    No survey is taken for a plan that already has a refusal, or converts no queue. Raises CommandFailed if no broker
    answers.
    """
    if plan.refusals or not plan.queues:
        return plan
    names_by_vhost: dict[str, list[str]] = {}
    for queue in plan.queues:
        names_by_vhost.setdefault(queue.vhost, []).append(queue.name)
    take_survey = partial(
        steps_on(session, session.store.snapshot(), "").survey, names_by_vhost, away_seconds(plan.pause_seconds)
    )
    surveys = Retry(ASK_SECONDS, 0.5, (CommandFailed,)).call(take_survey)
    new_caveats = tuple(caveat for survey in surveys for caveat in caveats(survey, plan.pause_seconds))
    new_refusals = tuple(refusal for survey in surveys for refusal in refusals(survey))
    return replace(plan, caveats=plan.caveats + new_caveats, refusals=new_refusals)


def away_seconds(pause_seconds: float) -> float:
    """Return how long a consumer may be disconnected, given the estimate of how long clients are kept out."""
    return 1.5 * pause_seconds + RECONNECT_SECONDS


def refusals(survey: VhostSurvey) -> Iterator[Concern]:
    """Yield the findings that forbid the conversion: lost or delayed messages, unstoppable consumers, lost shovels."""
    for queue in survey.queues:
        if queue.doomed:
            messages_text = quantity(queue.doomed, "unacknowledged message")
            problem = f"{messages_text} past or near the end of the TTL would expire when the consumer is disconnected"
            fix = "wait until they are acknowledged; stopping the consumer would lose them too"
            yield Concern(ConcernKind.TTL, problem, fix, survey.vhost, queue.name)
        if queue.delayed_ms > 1000 * DELAY_SECONDS_MAX:
            problem = f"it has delayed messages, which cannot be moved for {math.ceil(queue.delayed_ms / 1000):,} s"
            fix = "wait until they are due, or use a policy instead of new arguments"
            yield Concern(ConcernKind.DELAY, problem, fix, survey.vhost, queue.name)
        if queue.strangers:
            problem = f"a consumer inside the broker cannot be disconnected ({listed(tuple(queue.strangers))})"
            yield Concern(ConcernKind.LINK, problem, "stop it, or the plugin that runs it", survey.vhost, queue.name)
    for shovel in survey.shovels:
        if shovel.restarts is False:
            problem = f"the shovel {shovel.name} would be stopped for good, since its reconnect delay is 0"
            yield Concern(ConcernKind.LINK, problem, "give it a delay, or delete it", survey.vhost)


def caveats(survey: VhostSurvey, pause_seconds: float) -> Iterator[Concern]:
    """Yield the findings that the operator should know, but that do not forbid the conversion."""
    short_ttl_ms = 1000 * max(SHORT_TTL_SECONDS, 2 * away_seconds(pause_seconds))
    for queue in survey.queues:
        if not queue.answers:
            problem = "it could not be checked for unacknowledged messages that would expire"
            yield Concern(ConcernKind.UNKNOWN, problem, f"see: {STATUS}", survey.vhost, queue.name)
        elif queue.expires_ms is not None and queue.expires_ms < short_ttl_ms and not (queue.is_delay or queue.doomed):
            seconds = max(1, math.ceil(queue.expires_ms / 1000))
            problem = f"messages in it expire within {seconds} s, and may do so while its consumers are kept out"
            yield Concern(ConcernKind.TTL, problem, "", survey.vhost, queue.name)
    for shovel in survey.shovels:
        if shovel.restarts is None:
            problem = f"the shovel {shovel.name} is stopped, and it is unknown whether it restarts"
            yield Concern(ConcernKind.LINK, problem, "check it afterwards", survey.vhost)
        elif shovel.counts:
            problem = f"the shovel {shovel.name} restarts, and counts the messages after which it ends from 0 again"
            yield Concern(ConcernKind.LINK, problem, "let it end first", survey.vhost)
        elif shovel.is_local:
            problem = (
                f"the local shovel {shovel.name} is stopped for the pause, and may then repeat unconfirmed messages"
            )
            yield Concern(ConcernKind.LINK, problem, "", survey.vhost)
