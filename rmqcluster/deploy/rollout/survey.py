"""The cluster's own view of its members, reduced to what a rollout decides by. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from rmqcluster.base.commands import from_member
from rmqcluster.cluster.core import older_releases
from rmqcluster.cluster.core.adoption import is_pending
from rmqcluster.cluster.core.logins import LoginCheck
from rmqcluster.cluster.core.operations import in_words
from rmqcluster.cluster.core.remarks import HoldKind
from rmqcluster.cluster.status.checks import founding_again
from rmqcluster.cluster.status.format import in_full
from rmqcluster.cluster.status.members import known_views
from rmqcluster.cluster.status.model import MemberStatus, Sources, Status
from rmqcluster.cluster.status.picture import Picture, picture_of
from rmqcluster.cluster.status.single_copies import largest_in_words
from rmqcluster.cluster.status.summary import summarise
from rmqcluster.cluster.store.fields import Malformed, login_checks


@dataclass(frozen=True, slots=True)
class SurveyedMember:
    serves: bool | None = False  # None: unknown
    ready: bool = False  # it also has a heartbeat, and is registered
    drained: bool = False
    version: str | None = None
    instance: str = ""  # unique to one run of its supervisor
    state: str = ""
    failure: str = ""  # why it will not come up by itself
    is_forgotten: bool = False
    logins: tuple[LoginCheck, ...] | None = None  # empty if its check is off; None if its release has none


@dataclass(frozen=True, slots=True)
class Survey:
    """`listed` is empty before a cluster is founded, and None while nobody tells who its members are."""

    members: Mapping[str, SurveyedMember] = field(default_factory=dict)
    listed: tuple[str, ...] | None = None
    master: str | None = None
    operation: str = ""
    lacking: str = ""  # why no member may be stopped now
    unsettled: str = ""  # why the cluster is not healthy at its configured size
    provisioned: bool | None = None  # do the brokers have the accounts that all members are configured with?
    adopting: bool = False
    takes_definitions: bool | None = False  # without a restart; None: not known yet
    single_copies: str = ""  # names the durable queues that are away with their member

    def member(self, node: str) -> SurveyedMember:
        return self.members.get(node) or SurveyedMember(serves=None if self.listed is None else False)

    def lists(self, node: str) -> bool:
        return node in (self.listed or ())


def unanswered(why: str) -> Survey:
    return Survey(lacking=why, unsettled=why, takes_definitions=None)


def survey_of(sources: Sources) -> Survey:
    picture, status = picture_of(sources), summarise(replace(sources, ignores_logins=True))
    return Survey(
        members={one.node: _member(one, picture) for one in picture.members} | _exited(picture),
        listed=tuple(sorted(picture.listed)) if picture.listed or _is_blank(sources) else None,
        master=status.master,
        operation=in_words(picture.operation) if picture.operation else "",
        lacking=status.lacking,
        unsettled=next((note.reason for note in founding_again(picture)), _unsettled(status)),
        provisioned=_is_provisioned(sources),
        adopting=is_pending(sources.store.announcements.values() if sources.store else ()),
        takes_definitions=_takes_definitions(sources),
        single_copies=largest_in_words(status.single_copies) if status.single_copies else "",
    )


def _takes_definitions(sources: Sources) -> bool | None:
    announced = sources.store.announcements.values() if sources.store else ()
    if is_pending(announced) or not all(one.origin for one in announced):
        return False
    # Without a record, as after a first provisioning that fails, only a restart can bring another file.
    return next((bool(one.covers) for one in announced if one.stamp is not None), None)


def _is_blank(sources: Sources) -> bool:
    """Do nodes announce themselves, none of them with data?"""
    announced = sources.store.announcements.values() if sources.store else ()
    return bool(announced) and not any(one.has_identity for one in announced)


def _is_provisioned(sources: Sources) -> bool | None:
    announced = sources.store.announcements.values() if sources.store else ()
    wanted, stamps = {one.wanted for one in announced}, {one.stamp for one in announced if one.stamp}
    return len(wanted) == 1 and wanted <= stamps if stamps else None


def _unsettled(status: Status) -> str:
    if len(status.proven) < status.size:
        return f"{len(status.proven)} of {status.size} members are confirmed and registered"
    return status.not_whole or next(iter(status.reasons), "")


def _member(one: MemberStatus, picture: Picture) -> SurveyedMember:
    said = picture.said(one.node)
    is_down = one.running is False or one.mutual is False
    # While no broker answers, all may merely be overloaded: that is no reason to restart them together.
    is_unknown = one.node in picture.unresponsive and not known_views(picture.sources)
    failure, trouble = picture.failure(one.node), in_full(said.trouble) if said else ""
    # A supervisor never gives up, unless the files are invalid.
    why = in_full(failure[1]) if failure else trouble if said and said.crash_loop else ""
    return SurveyedMember(
        serves=None if is_unknown else False if is_down else one.running,
        ready=one.proven,
        drained=bool(one.drained),
        version=one.version,
        instance=said.instance if said else "",
        state=": ".join(filter(None, (one.state, trouble))),
        failure=from_member(one.held or ("" if one.running else why)),
        is_forgotten=one.held_kind == HoldKind.FORGOTTEN,
        logins=one.logins,
    )


def _exited(picture: Picture) -> dict[str, SurveyedMember]:
    """Nodes that failed before they became known in any other way."""
    known = {one.node for one in picture.members}
    found = {node: picture.failure(node) for node in picture.sources.past.failed if node not in known}
    return {node: SurveyedMember(failure=in_full(failure[1])) for node, failure in found.items() if failure}


def from_json(document: Mapping[str, Any]) -> Survey:
    """The output of `rmqcluster survey`, which may be of a later release. Raises KeyError or TypeError."""
    rows = {node: {"is_forgotten": _is_forgotten(row["failure"]), **row} for node, row in document["members"].items()}
    rows = {node: {**row, "logins": logins_in(row)} for node, row in rows.items()}
    members = {node: SurveyedMember(*(row[name] for name in SurveyedMember.__slots__)) for node, row in rows.items()}
    listed = None if document["listed"] is None else tuple(document["listed"])
    words = (document[name] for name in ("master", "operation", "lacking", "unsettled"))
    optional = ("provisioned", "adopting", "takes_definitions", "single_copies")
    later = {name: document[name] for name in optional if name in document}
    return replace(_of_older_image(Survey(members, listed, *words)), **later)


def logins_in(document: Mapping[str, Any]) -> tuple[LoginCheck, ...] | None:
    """Read the login checks of a JSON object; None if it has none."""
    try:
        return login_checks(document.get("logins"))
    except Malformed:
        return None


def from_status(document: Mapping[str, Any], lacking: str) -> Survey:
    """The same from `status --json` and `wait --whole`, for an image that has no `survey`."""
    members = {
        row["node"]: SurveyedMember(
            serves=False if False in (row["running"], row["mutual"]) else row["running"],
            ready=bool(row["mutual"] and row["registered"]),
            drained=row["state"] == "drained",
            version=row["version"],
            state=row["state"] or "",
            failure=row["held"] or "",
            is_forgotten=_is_forgotten(row["held"] or ""),
        )
        for row in document["members"]
    }
    operation = document["operation"]["kind"] if document["operation"] else ""
    listed = tuple(sorted(members)) or None
    return _of_older_image(Survey(members, listed, document["master"], operation, lacking, lacking))


def _is_forgotten(failure: str) -> bool:
    return older_releases.hold(failure).kind is HoldKind.FORGOTTEN


def _of_older_image(found: Survey) -> Survey:
    """It never reports on the accounts, so a healthy cluster is all that can be waited for."""
    return found if found.unsettled else replace(found, provisioned=True)
