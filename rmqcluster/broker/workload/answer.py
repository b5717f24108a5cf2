"""Parses the JSON that the meters in the brokers return into a `Sample` of the workload.

The JSON has the same field names as the records, and leaves out the fields that have their default values.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, TypeVar

from rmqcluster.cluster.core.workload import sample
from rmqcluster.cluster.core.workload.report import Client, LimitUsage, SubjectType

T = TypeVar("T")
Row = Mapping[str, Any]


def parse(answer: Row) -> sample.Sample:
    """Return the sample in the answer. Raises AttributeError, KeyError, TypeError or ValueError for another shape."""
    return sample.Sample(
        members=_members(answer["members"]),
        down=frozenset(answer["down"]),
        silent=frozenset(answer["silent"]),
        queues=_queues(answer["queues"]),
        omitted_queues=answer["omitted_queues"],
        policies=_records(sample.PolicySample)(answer["policies"]),
        exchanges=_records(sample.DroppingExchange, publishers=_shares)(answer["exchanges"]),
        clients=_records(sample.ClientSample)(answer["clients"]),
        limits=_records(sample.LimitSample, scope=sample.LimitScope, users=_shares)(answer["limits"]),
        links=_records(sample.DownLink, type=SubjectType)(answer["links"]),
        intended=answer["intended"],
        has_routes=answer["has_routes"],
    )


def _records(
    record_type: Callable[..., T], **readers: Callable[[Any], object]
) -> Callable[[Iterable[Row]], tuple[T, ...]]:
    """Return a function that turns a list of JSON objects into records of the type `record_type`.

    `readers` has, by field name, the function that converts each field which is not taken as it is.
    """

    def read(row: Row) -> T:
        converted = {name: reader(row[name]) for name, reader in readers.items() if row.get(name) is not None}
        return record_type(**{**row, **converted})

    return lambda rows: tuple(map(read, rows))


def _shares(rows: Iterable[list[Any]]) -> tuple[sample.ClientShare, ...]:
    """Parse rows that each have the fields of a `Client`, followed by that client's amount."""
    return tuple(sample.ClientShare(Client(*client), amount) for *client, amount in rows)


def _usage(pair: list[int]) -> LimitUsage:
    return LimitUsage(*pair)


def _dead_end(row: Row) -> sample.DeadEnd:
    read = _records(sample.DeadEnd, cause=sample.DeadEndCause, strategy=sample.DeadLetterStrategy, keys=tuple)
    return read([row])[0]


_queues = _records(
    sample.QueueSample,
    publishers=_shares,
    redelivered_to=_shares,
    holders=_records(sample.MessageHolder, client=lambda names: Client(*names)),
    held_at=_dead_end,
    lost_at=_dead_end,
)
_members = _records(
    sample.MemberSample,
    unread=frozenset,
    descriptors=_usage,
    processes=_usage,
    bounded_streams=lambda pairs: tuple(map(_usage, pairs)),
    footprints=_records(sample.Footprint, segments=lambda fields: sample.Segments(**fields)),
    most_connections=_shares,
    most_channels=_shares,
    dead_lettered=_records(sample.DeadLetterCount, strategy=sample.DeadLetterStrategy),
    refusals=_records(sample.ClientRefusal, cause=sample.RefusalCause, client=lambda names: Client(*names)),
)
