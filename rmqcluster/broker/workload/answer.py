"""The meters' answer as a `Sample`. Its fields have the names of the records' own, and defaults are left out."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, TypeVar

from rmqcluster.cluster.core.workload import sample as s
from rmqcluster.cluster.core.workload.report import Client, LimitUsage, SubjectType

T = TypeVar("T")
Row = Mapping[str, Any]


def parse(answer: Row) -> s.Sample:
    """Raises AttributeError, KeyError, TypeError or ValueError if it has another shape."""
    return s.Sample(
        members=_members(answer["members"]),
        down=frozenset(answer["down"]),
        silent=frozenset(answer["silent"]),
        queues=_queues(answer["queues"]),
        omitted_queues=answer["omitted_queues"],
        policies=_records(s.PolicySample)(answer["policies"]),
        exchanges=_records(s.DroppingExchange, publishers=_shares)(answer["exchanges"]),
        clients=_records(s.ClientSample)(answer["clients"]),
        limits=_records(s.LimitSample, scope=s.LimitScope, users=_shares)(answer["limits"]),
        links=_records(s.DownLink, type=SubjectType)(answer["links"]),
        intended=answer["intended"],
    )


def _records(kind: Callable[..., T], **readers: Callable[[Any], object]) -> Callable[[Iterable[Row]], tuple[T, ...]]:
    def read(row: Row) -> T:
        nested = {name: reader(row[name]) for name, reader in readers.items() if row.get(name) is not None}
        return kind(**{**row, **nested})

    return lambda rows: tuple(map(read, rows))


def _shares(rows: Iterable[list[Any]]) -> tuple[s.ClientShare, ...]:
    return tuple(s.ClientShare(Client(*client), amount) for *client, amount in rows)


def _usage(pair: list[int]) -> LimitUsage:
    return LimitUsage(*pair)


_queues = _records(
    s.QueueSample,
    publishers=_shares,
    redelivered_to=_shares,
    holders=_records(s.MessageHolder, client=lambda names: Client(*names)),
)
_members = _records(
    s.MemberSample,
    unread=frozenset,
    descriptors=_usage,
    processes=_usage,
    bounded_streams=lambda pairs: tuple(map(_usage, pairs)),
    footprints=_records(s.Footprint),
    most_connections=_shares,
    most_channels=_shares,
    refusals=_records(s.ClientRefusal, cause=s.RefusalCause, client=lambda names: Client(*names)),
)
