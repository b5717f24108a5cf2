"""The part of the store's contents that decisions see."""

from rmqcluster.core.model import Announcement, StoreView
from rmqcluster.store.contents import Contents


def view_of(s: Contents, node: str) -> StoreView:
    """For the member `node`. A heartbeat counts only beside a signed announcement."""
    keys, names = s.keys, sorted(s.members | s.known)
    announcements: dict[str, Announcement] = {n: said for n in names if (said := s.get(keys.announcement(n)))}
    heartbeats = {n: left for n in announcements if (left := s.seconds_left(keys.heartbeat(n)))}
    operation = s.operation
    ends = [s.seconds_left(key) for key in (keys.founding, keys.lease, keys.operation) if s.has(key)]
    ends += heartbeats.values()
    return StoreView(
        members=s.members,
        master=s.master,
        record=s.record,
        claim=s.claim,
        lease=s.lease,
        operation=operation,
        operation_left_seconds=s.seconds_left(keys.operation) or 0.0,
        operation_age_seconds=max(0.0, s.clock() - operation.since) if operation is not None else 0.0,
        owner=s.owner(node),
        announcements=announcements,
        strangers=frozenset(n for n in names if keys.announcement(n) in s.foreign),
        record_is_foreign=keys.record in s.foreign,
        heartbeats=heartbeats,
        generations={n: counted for n in names if (counted := s.get(keys.generation(n))) is not None},
        written={n: at for n in names if (at := s.written(n)) > 0},
        epoch=s.epoch,
        roll_call_seconds=max(0.0, s.roll_call_seconds or 0.0),
        went_back_epoch=s.get(keys.went_back),
        paused=s.get(keys.paused),
        change=s.get(keys.change),
        next_expiry_seconds=min((end for end in ends if end is not None), default=None),
    )
