"""The cluster's own report on its members, reduced to what a rollout needs for its decisions. Pure.

The `survey` command runs inside the cluster, and prints the result of `survey_of` as JSON. The rollout reads that with
`from_json`. The two may be of different releases, so a flag that the report lacks is None.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from rmqcluster.base.commands import from_member
from rmqcluster.base.reports import known_fields
from rmqcluster.cluster.core.adoption import is_pending
from rmqcluster.cluster.core.logins import LoginCheck
from rmqcluster.cluster.core.operations import in_words
from rmqcluster.cluster.core.progress import WorkProgress
from rmqcluster.cluster.core.remarks import HoldKind, NoteKind
from rmqcluster.cluster.status.checks import alarm, founding_again
from rmqcluster.cluster.status.claims import claims_of
from rmqcluster.cluster.status.format import in_full
from rmqcluster.cluster.status.members import known_views
from rmqcluster.cluster.status.model import MemberStatus, Sources, Status
from rmqcluster.cluster.status.operations import inspection_found
from rmqcluster.cluster.status.picture import Picture, picture_of
from rmqcluster.cluster.status.single_copies import largest_in_words, type_choice_notes
from rmqcluster.cluster.status.summary import NOT_CAUGHT_UP, summarise
from rmqcluster.cluster.store.fields import Malformed, login_checks, progress_list

_REASONS_TO_WAIT = ("operation", "lacking", "unsettled", "beside_alarms")
# Without these fields of the survey and of each member, it is unknown whether a member may be stopped.
_NEEDED = (*_REASONS_TO_WAIT, "adopting")
_NEEDED_OF_MEMBER = ("ready", "drained")


@dataclass(frozen=True, slots=True)
class SurveyedMember:
    """What the cluster reports about one member."""

    serves: bool | None = False  # its broker runs as part of the cluster; None if that is unknown
    ready: bool | None = False  # it serves, has a heartbeat, and is registered
    drained: bool | None = False
    version: str | None = None
    instance: str = ""  # unique to one run of its supervisor
    state: str = ""  # for display, with its trouble if it has any
    failure: str = ""  # why it will not come up by itself
    is_forgotten: bool | None = False  # it is held because the cluster has removed it
    logins: tuple[LoginCheck, ...] | None = None  # empty if its check is off; None if that is unknown
    was_killed_before: bool | None = None  # its previous broker did not finish its shutdown


@dataclass(frozen=True, slots=True)
class Survey:
    """What the cluster reports about itself."""

    members: Mapping[str, SurveyedMember] = field(default_factory=dict)  # by node name
    # The nodes that the cluster lists as members. It is empty before the founding, and None while nobody reports it.
    listed: tuple[str, ...] | None = None
    master: str | None = None
    operation: str = ""  # describes the operation that is running, if any
    lacking: str = ""  # why no member may be stopped now
    unsettled: str = ""  # why the cluster is not healthy at its configured size
    provisioned: bool | None = None  # do the brokers have the accounts that all members are configured with?
    adopting: bool | None = False  # an existing cluster is being taken over, and the operator has yet to run `adopt`
    # can definitions be applied without a restart? None if that is not known yet
    takes_definitions: bool | None = False
    single_copies: str = ""  # names the durable queues that have one copy, and are unavailable without its member
    alarms: tuple[str, ...] | None = None  # such as "disk rabbit@a"; None if they are unknown
    doubt: str = ""  # says what is not known about clients
    alarm_withholds_replicas: bool | None = (
        False  # only replicas are `lacking`, and none is added while the alarm lasts
    )
    is_refused_by_redis: bool | None = False  # Redis answers, but not to the login that the members have
    progress: tuple[WorkProgress, ...] = ()  # the copies and the long boots that are under way
    full_queues: str = ""  # names the queues that refuse publishers at their limit
    takes_applications: bool | None = False  # Rolling update from 0.19.0: a copy of `takes_definitions` that it reads
    no_type_choice: str = ""  # warns of the members that do not choose the types of queues
    beside_alarms: str = ""  # while there is an alarm: what else is wrong, that the alarm does not explain
    has_unfinished_rollout: bool | None = False  # the history has no end of the last one

    def member(self, node: str) -> SurveyedMember:
        """Return the report on this node.

        A node without one does not serve, unless even the list of members is unknown.
        """
        return self.members.get(node) or SurveyedMember(serves=None if self.listed is None else False)

    def lists(self, node: str) -> bool:
        """Tell whether the cluster is known to list this node as a member."""
        return node in (self.listed or ())


def unanswered(why: str) -> Survey:
    """Return the survey of a cluster that could not be asked, for the reason `why`."""
    return Survey(lacking=why, unsettled=why, takes_definitions=None)


def survey_of(sources: Sources) -> Survey:
    """Build the survey from the same sources as the status.

    Failed login checks do not make the cluster unhealthy here, because the rollout judges those itself. Nor do full
    queues or a closed site, which no rollout can change.
    """
    picture = picture_of(sources)
    status = summarise(replace(without_full_queues(sources), ignores_logins=True))
    notes = picture.coordinator.notes if picture.coordinator else ()
    is_short_during_alarm = bool(picture.alarms) and inspection_found(picture, NoteKind.SHORT)
    return Survey(
        members={member.node: _member(member, picture) for member in picture.members} | _exited(picture),
        listed=tuple(sorted(picture.listed)) if picture.listed or _is_blank(sources) else None,
        master=status.master,
        operation=in_words(picture.operation) if picture.operation else "",
        lacking=status.lacking,
        unsettled=next((note.reason for note in founding_again(picture)), _unsettled(status)),
        provisioned=_is_provisioned(sources),
        adopting=is_pending(sources.store.announcements.values() if sources.store else ()),
        takes_definitions=_takes_definitions(sources),
        takes_applications=_takes_definitions(sources),
        single_copies=largest_in_words(status.single_copies) if status.single_copies else "",
        alarms=picture.alarms if known_views(sources) else None,
        doubt=claims_of(picture).doubt,
        alarm_withholds_replicas=status.lacking == NOT_CAUGHT_UP and is_short_during_alarm,
        is_refused_by_redis=sources.store_refuses,
        progress=status.progress,
        full_queues=next((in_full(note.what) for note in notes if note.kind is NoteKind.FULL), ""),
        no_type_choice=next((note.reason for note in type_choice_notes(picture)), ""),
        beside_alarms=_beside_alarms(sources, picture) if picture.alarms else "",
        has_unfinished_rollout=bool(picture.coordinator and picture.coordinator.unfinished_rollout),
    )


def without_full_queues(sources: Sources) -> Sources:
    """Return the sources as they would be if no queue were full."""
    return _without_notes(sources, {NoteKind.FULL})


def _without_notes(sources: Sources, kinds: Collection[NoteKind]) -> Sources:
    """Return the sources as they would be if the inspection of the queues had found nothing of these kinds."""
    if sources.store is None:
        return sources
    announcements = {
        node: replace(announcement, notes=tuple(note for note in announcement.notes if note.kind not in kinds))
        for node, announcement in sources.store.announcements.items()
    }
    return replace(sources, store=replace(sources.store, announcements=announcements))


def _beside_alarms(sources: Sources, picture: Picture) -> str:
    """Return the first trouble other than the alarms and the automatic repairs that they hold up, or "" if none."""
    held_up = {kind for kind in NoteKind if kind.follows}
    status = summarise(replace(_without_notes(sources, {NoteKind.FULL, *held_up}), ignores_logins=True))
    alarms = {in_full(note.reason) for note in alarm(picture)}
    is_repair_held_up = status.lacking == NOT_CAUGHT_UP and any(inspection_found(picture, kind) for kind in held_up)
    others = (reason for reason, _ in status.findings if reason not in alarms)
    return next(others, "" if is_repair_held_up else status.lacking)


def _takes_definitions(sources: Sources) -> bool | None:
    """Tell whether definitions can be applied without a restart, or return None if no broker's stamp is known yet.

    They cannot during an adoption.
    """
    announcements = sources.store.announcements.values() if sources.store else ()
    if is_pending(announcements):
        return False
    # `covers` records which files the stamp stands for. If it is empty, as after a first provisioning that
    # failed, only a restart can bring in another file.
    return next((bool(announcement.covers) for announcement in announcements if announcement.stamp is not None), None)


def _is_blank(sources: Sources) -> bool:
    """Tell whether there are announcements, and none of them is from a node with data."""
    announcements = sources.store.announcements.values() if sources.store else ()
    return bool(announcements) and not any(announcement.has_identity for announcement in announcements)


def _is_provisioned(sources: Sources) -> bool | None:
    """Tell whether all members want the same stamp, and a broker has it. Return None if no broker reports a stamp."""
    announcements = sources.store.announcements.values() if sources.store else ()
    wanted_stamps = {announcement.wanted for announcement in announcements}
    stamps = {announcement.stamp for announcement in announcements if announcement.stamp}
    return len(wanted_stamps) == 1 and wanted_stamps <= stamps if stamps else None


def _unsettled(status: Status) -> str:
    """Say why the cluster is not healthy at its configured size, or return "" if it is."""
    if len(status.proven) < status.size:
        return f"{len(status.proven)} of {status.size} members are confirmed and registered"
    return status.not_whole or next(iter(status.reasons), "")


def _member(member: MemberStatus, picture: Picture) -> SurveyedMember:
    """Reduce a member's status to what a rollout needs."""
    announcement = picture.said(member.node)
    is_down = member.running is False or member.mutual is False
    # If no broker answers, they may all merely be overloaded. Counting them as down would restart them together.
    is_unknown = member.node in picture.unresponsive and not known_views(picture.sources)
    failure = picture.failure(member.node)
    trouble = in_full(announcement.trouble) if announcement else ""
    # A supervisor gives up only if its files are invalid, so a broker that keeps crashing counts as a failure
    # too.
    if failure:
        cause = in_full(failure[1])
    elif announcement and announcement.crash_loop:
        cause = trouble
    else:
        cause = ""
    serves: bool | None
    if is_unknown:
        serves = None
    elif is_down:
        serves = False
    else:
        serves = member.running
    return SurveyedMember(
        serves=serves,
        ready=member.proven,
        drained=bool(member.drained),
        version=member.version,
        instance=announcement.instance if announcement else "",
        state=": ".join(filter(None, (member.state, trouble))),
        failure=from_member(member.held or ("" if member.running else cause)),
        is_forgotten=member.held_kind == HoldKind.FORGOTTEN,
        logins=member.logins,
        was_killed_before=announcement.was_killed_before if announcement else None,
    )


def _exited(picture: Picture) -> dict[str, SurveyedMember]:
    """Return a report for each node whose supervisor failed before the node became known in any other way."""
    known_nodes = {member.node for member in picture.members}
    failures = {node: picture.failure(node) for node in picture.sources.past.failed if node not in known_nodes}
    return {node: SurveyedMember(failure=in_full(failure[1])) for node, failure in failures.items() if failure}


def from_json(document: Mapping[str, Any]) -> Survey:
    """Read the output of `rmqcluster survey` of any release. Raises KeyError or TypeError if it is malformed.

    If it lacks a field that tells whether a member may be stopped, the result gives that as a reason to wait.
    """
    rows = document["members"]
    members = {
        node: replace(SurveyedMember(**known_fields(SurveyedMember, row)), logins=logins_in(row))
        for node, row in rows.items()
    }
    values = known_fields(Survey, document)
    missing = [name for name in _NEEDED if name not in document]
    missing += [name for name in _NEEDED_OF_MEMBER if any(name not in row for row in rows.values())]
    if missing:
        why = f"the members' report lacks {', '.join(missing)}: use the release of rmqcluster that they run"
        values |= {name: document.get(name) or why for name in _REASONS_TO_WAIT}
    listed, alarms = (None if document.get(name) is None else tuple(document[name]) for name in ("listed", "alarms"))
    return replace(Survey(**values), members=members, listed=listed, alarms=alarms, progress=progress_in(document))


def logins_in(document: Mapping[str, Any]) -> tuple[LoginCheck, ...] | None:
    """Read the login checks in a JSON object. Return None if it has none, or they are malformed."""
    try:
        return login_checks(document.get("logins"))
    except Malformed:
        return None


def progress_in(document: Mapping[str, Any]) -> tuple[WorkProgress, ...]:
    """Read the copies and boots in the JSON of a survey or a status."""
    try:
        return progress_list(document.get("progress"))
    except Malformed:
        return ()
