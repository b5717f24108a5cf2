"""The handlers of the routes that change something. Each does what the command of its name does, with the same
checks.

`routes.answer` has already verified the token and the parameters. An operation is only requested here, by a record in
Redis. The response does not wait until the operation has been carried out.
"""

from collections.abc import Callable

from rmqcluster.cluster.control import pauses, plans
from rmqcluster.cluster.control.plans import Plan
from rmqcluster.cluster.control.request import OperatorStore, check_free, executor_in_words, refuse, submit
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.operations import deadline_seconds
from rmqcluster.errors import Busy, OperationRefused, StoreUnavailable, WrongArgument
from rmqcluster.supervisor.api.answers import TEXT, Answer, Context, as_json, not_now, starting

PAUSE_SECONDS = 3600  # the default length of a pause
SEE = "Its end is in /history and /events, and /status shows it until then."


def drain(context: Context) -> Answer:
    """Request that a member goes into maintenance."""
    return _request(context, lambda view: plans.drain(view, context.given["node"]))


def revive(context: Context) -> Answer:
    """Request that a drained member returns from maintenance."""
    return _request(context, lambda view: plans.revive(view, context.given["node"]))


def failover(context: Context) -> Answer:
    """Request that the master label moves to the member in the parameter `to`, or else to any other member."""
    return _request(context, lambda view: plans.failover(view, context.given.get("to")))


def rebalance(context: Context) -> Answer:
    """Request that the queues' leaders are spread over the members."""
    return _request(context, plans.rebalance)


def pause(context: Context) -> Answer:
    """Suspend the supervisors' automatic actions for a while."""
    seconds = float(context.given.get("for", PAUSE_SECONDS))
    reason = context.given.get("why", "")
    return _act(context, lambda store, by: as_json(pauses.pause(store, seconds, reason, by)))


def resume(context: Context) -> Answer:
    """End the pause of automatic actions, and answer whether there was one."""

    def act(store: OperatorStore, by: str) -> Answer:
        ended_pause = pauses.resume(store, by)
        return as_json({"resumed": ended_pause is not None, "was": ended_pause})

    return _act(context, act)


def _request(context: Context, plan_of: Callable[[StoreView], Plan]) -> Answer:
    """Plan an operation from a fresh reading of Redis, and request it unless it is refused or another one runs.

    The answer is 202, with the operation's id and what will happen next, or 200 if there is nothing to do.
    """

    def act(store: OperatorStore, by: str) -> Answer:
        view = store.snapshot()
        plan = plan_of(view)
        request = plan.request
        if plan.is_so:  # The cluster is already in the requested state.
            return as_json({**request.as_json(None, by, "done", f"nothing to do: {plan.is_so}"), "follows": []})
        refuse(plan.refusal)
        check_free(view)
        seconds = deadline_seconds(request.kind, context.settings.policy)
        operation_id = submit(store, request, by, seconds)
        executor_sentence = f"It is carried out by {executor_in_words(view, request)}, within {seconds:.0f} s."
        text = f"{request.words} was requested"
        return as_json(
            {**request.as_json(operation_id, by, "asked", text), "follows": [*plan.follows, executor_sentence, SEE]},
            202,
        )

    return _act(context, act)


def _act(context: Context, act: Callable[[OperatorStore, str], Answer]) -> Answer:
    """Call `act`, one request at a time, and turn its errors into HTTP responses.

    `act` gets the store, and a description of the requester for the history.
    """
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
