"""Plans a change of the applications' accounts, which are applied with the definitions and need no restart. Pure.

The parameter `o` holds the reports of the platform and of the cluster. A *seat* is the place of one possible member.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from rmqcluster.base.config.applications import handed, is_application_variable
from rmqcluster.deploy.rollout.model import Observed, Seat

OPTION = "--with-applications"  # tells `provision` that its input begins with the applications' variables


def settled(o: Observed) -> Observed:
    """Move each seat's `applications` to its `definitions`, or to its `differences` if the cluster cannot take them."""

    def adjusted(seat: Seat) -> Seat:
        if o.survey.takes_definitions is False:
            return replace(seat, differences=(*seat.differences, *seat.applications), applications=())
        return replace(seat, definitions=(*seat.definitions, *seat.applications), applications=())

    return replace(o, deployment=replace(o.deployment, seats=tuple(map(adjusted, o.deployment.seats))))


def without_applied_passwords(o: Observed) -> Observed:
    """Remove the applications' passwords from the seats' changing secrets, if the brokers have the wanted ones.

    A member keeps its old ones until its next restart. That is no unfinished rotation.
    """
    plan = o.definitions
    if not options(o) or plan is None or plan.failure:
        return o
    if any((row["section"], row["cause"]) == ("users", "edit") for row in plan.rows):
        return o
    seats = tuple(
        replace(seat, secrets=tuple(name for name in seat.secrets if not is_application_variable(name)))
        for seat in o.deployment.seats
    )
    return replace(o, deployment=replace(o.deployment, seats=seats))


def options(o: Observed) -> tuple[str, ...]:
    """Return the option with which `provision` gets the wanted applications, if it can."""
    return (OPTION,) if o.deployment.has_applications and o.survey.takes_definitions else ()


def provision_input(arguments: Sequence[str], variables: Mapping[str, str], definitions: bytes) -> bytes:
    """Return the standard input for `provision` with these arguments."""
    return handed(variables, definitions) if OPTION in arguments else definitions
