"""The routes that change something. Each does what the command of its name does, behind the same guards.

`routes.answer` has checked the token before. An operation is only requested here: the answer does not wait for its end.
"""

from collections.abc import Callable

from rmqcluster.cluster.control import pauses, plans
from rmqcluster.cluster.control.plans import Plan
from rmqcluster.cluster.control.request import OperatorStore, check_free, executor_in_words, refuse, submit
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.operations import deadline_seconds
from rmqcluster.errors import Busy, OperationRefused, StoreUnavailable, WrongArgument
from rmqcluster.supervisor.api.answers import TEXT, Answer, Context, as_json, not_now, starting

PAUSE_SECONDS = 3600
SEE = "Its end is in /history and /events, and /status shows it until then."


def drain(context: Context) -> Answer:
    return _request(context, lambda view: plans.drain(view, context.given["node"]))


def revive(context: Context) -> Answer:
    return _request(context, lambda view: plans.revive(view, context.given["node"]))


def failover(context: Context) -> Answer:
    return _request(context, lambda view: plans.failover(view, context.given.get("to")))


def rebalance(context: Context) -> Answer:
    return _request(context, plans.rebalance)


def pause(context: Context) -> Answer:
    seconds, why = float(context.given.get("for", PAUSE_SECONDS)), context.given.get("why", "")
    return _act(context, lambda store, by: as_json(pauses.pause(store, seconds, why, by)))


def resume(context: Context) -> Answer:
    def act(store: OperatorStore, by: str) -> Answer:
        was = pauses.resume(store, by)
        return as_json({"resumed": was is not None, "was": was})

    return _act(context, act)


def _request(context: Context, plan_of: Callable[[StoreView], Plan]) -> Answer:
    """202 with the id of the record and what follows; 200 if there is nothing to do."""

    def act(store: OperatorStore, by: str) -> Answer:
        view = store.snapshot()
        plan = plan_of(view)
        wanted = plan.request
        if plan.is_so:
            return as_json({**wanted.as_json(None, by, "done", f"nothing to do: {plan.is_so}"), "follows": []})
        refuse(plan.refusal)
        check_free(view)
        seconds = deadline_seconds(wanted.kind, context.settings.policy)
        made = submit(store, wanted, by, seconds)
        who = f"It is carried out by {executor_in_words(view, wanted)}, within {seconds:.0f} s."
        text = f"{wanted.words} was requested"
        return as_json({**wanted.as_json(made, by, "asked", text), "follows": [*plan.follows, who, SEE]}, 202)

    return _act(context, act)


def _act(context: Context, act: Callable[[OperatorStore, str], Answer]) -> Answer:
    store = context.reach.store
    if store is None or context.snapshot is None:
        return starting()
    try:
        with context.reach.turn:
            return act(store, f"operator over HTTP from {context.request.client}")
    except (OperationRefused, Busy) as error:
        return Answer(409, TEXT, f"{error}\n")
    except WrongArgument as error:
        return Answer(404, TEXT, f"{error}\n")
    except StoreUnavailable as error:
        return not_now(f"{error}. Brokers serve on without Redis")
