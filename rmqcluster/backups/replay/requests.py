"""Handles the requests about the replay log. This runs where the brokers can be reached."""

from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from rmqcluster.access.session import Session
from rmqcluster.backups.reading.connection import Answer, Brokers, for_request
from rmqcluster.backups.replay import finding
from rmqcluster.backups.replay.model import LoggedMessages, ReplayQuery
from rmqcluster.backups.replay.survey import connect_all
from rmqcluster.broker.node.purge_detector import known_losses

if TYPE_CHECKING:
    from rmqcluster.access.operator_side import Operator


@dataclass(frozen=True, slots=True)
class ReplayLogRequest:
    verb: str  # a key of _VERBS
    argument: Any = field(default=None, repr=False)


def _losses(brokers: Brokers, name: str, _operator: "Operator") -> Answer:
    """Return the "losses" of the queues with this name that the brokers know of, or None without a replay log."""
    brokers.connect()
    if not brokers.call({"verb": "replay", "step": "look", "name": name})["is_on"]:
        return {"losses": None}
    return {"losses": [asdict(loss) for loss in known_losses(brokers.evaluate) or () if loss.queue == name]}


def _find(brokers: Brokers, query: Mapping[str, Any], operator: "Operator") -> Answer:
    return finding.find(brokers, ReplayQuery.from_json(query), partial(operator.progress, 0)).as_json()


def _read(brokers: Brokers, argument: Mapping[str, Any], operator: "Operator") -> Answer:
    """Write the messages of the "stretches", with the "mark", in the form that `finding.records` takes."""
    for stretch in map(LoggedMessages.from_json, argument["stretches"]):
        for data in finding.read(brokers, stretch, mark=argument["mark"], is_export=False):
            operator.write(bytes(data))
            operator.progress(0)  # This raises once the command has ended.
    return {}


def _hold(brokers: Brokers, argument: Mapping[str, Any], _operator: "Operator") -> Answer:
    """Keep the "files" of each member under each of the "keys", and release any others that those have kept."""
    looks, _ = connect_all(brokers, "")
    for key in argument["keys"]:
        request = {"verb": "replay", "step": "hold", "key": key}
        brokers.ask_all({node: request | {"files": argument["files"].get(node, [])} for node in looks})
    return {}


def _erase(brokers: Brokers, _argument: None, _operator: "Operator") -> Answer:
    """Erase the replay log of each member. Return those that are "erased", and the "problems" of the others."""
    looks, problems = connect_all(brokers, "")
    answers = brokers.ask_all({node: {"verb": "replay", "step": "erase"} for node in looks})
    problems |= {node: answer["problem"] for node, answer in answers.items() if "problem" in answer}
    return {"erased": sorted(answers.keys() - problems.keys()), "problems": problems}


_VERBS: Mapping[str, Callable[[Brokers, Any, "Operator"], Answer]] = {
    "losses": _losses,
    "find": _find,
    "read": _read,
    "hold": _hold,
    "erase": _erase,
}


def answer(session: Session, request: ReplayLogRequest, operator: "Operator") -> Answer:
    """Handle the request, and return its answer."""
    with for_request(session) as brokers:
        return _VERBS[request.verb](brokers, request.argument, operator)
