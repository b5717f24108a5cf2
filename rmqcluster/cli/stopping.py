"""The plan, question and result of `down` and `clean`, which the kinds of deployment share."""

from collections.abc import Callable

from rmqcluster.base.commands import UP
from rmqcluster.base.text import Say
from rmqcluster.cli.runner import Printout, Proposal, Question, RunOptions, TypedName, carry_out, render
from rmqcluster.errors import ExitCode, RmqclusterError
from rmqcluster.operate.targets.base import ClusterTarget

_ALL_PARTS = "the end of all its parts"


def outcome(target: ClusterTarget, *, is_deployed: bool, removes_data: bool) -> dict[str, object]:
    """Return the JSON document of a plan. That of the result differs only in `done`."""
    return {"target": target.name, "deployed": is_deployed, "removes_data": removes_data, "done": False}


def nothing_to_stop(target: ClusterTarget, options: RunOptions) -> int:
    """Say that the cluster is not deployed, and return the exit code."""
    document = outcome(target, is_deployed=False, removes_data=False) | {"done": not options.only_plan}
    return render(Printout(f"{target.name} is not deployed: there is nothing to stop", document), options)


def down(
    target: ClusterTarget,
    options: RunOptions,
    stop: Callable[[Say], None],
    count_losses: Callable[[], list[str]],
    *,
    is_deployed: bool = True,
) -> int:
    """Ask for confirmation, call `stop`, and return the exit code.

    `count_losses` returns a line for each queue that would lose transient messages. The stop goes on if it fails.
    """
    document = outcome(target, is_deployed=is_deployed, removes_data=False)

    def apply(progress: Say) -> Printout:
        stop(progress)
        return Printout(f"{target.name} is down; its data is kept. Back: {UP}", document | {"done": True})

    try:
        losses = count_losses() if is_deployed and options.is_plan_read else []
    except RmqclusterError:
        losses = ["Transient messages could not be counted, and any that classic queues have are lost."]
    plan = Printout("\n".join([f"This stops {target.name}; its data stays.", *losses]), document)
    return carry_out(Proposal(plan, apply, _ALL_PARTS, [Question()]), options)


def clean(
    target: ClusterTarget,
    options: RunOptions,
    remove: Callable[[Say], bool],
    confirmation: TypedName,
    *,
    is_deployed: bool,
) -> int:
    """Get the confirmation, call `remove`, and return the exit code. `remove` returns False if data may be left."""
    document = outcome(target, is_deployed=is_deployed, removes_data=True)

    def apply(progress: Say) -> Printout:
        if remove(progress):
            return Printout(f"nothing of {target.name} is left", document | {"done": True})
        advice = f"volumes of {target.name} may be left. Type this again when every host is up"
        return Printout(advice, document, ExitCode.DEGRADED)

    plan = Printout(f"This removes {target.name} and ALL ITS DATA: queues, messages, Redis, PostgreSQL.", document)
    return carry_out(Proposal(plan, apply, _ALL_PARTS, [confirmation]), options)
