"""Takes a sample of the whole cluster's workload through this member's broker.

The measuring is done by the *meter*: the Erlang modules in `erlang/meter/`, which are loaded into every broker.

The meters in the brokers answer in JSON. The JSON has the same field names as the records, and leaves out the fields
that have their default values.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, TypeVar

from rmqcluster.broker.erlang import as_json, json_answer
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.cluster.core.workload import intended, sample
from rmqcluster.cluster.core.workload.report import Client, LimitUsage, SubjectType
from rmqcluster.cluster.core.workload.sample import Sample
from rmqcluster.errors import CommandFailed

SAMPLE_SECONDS = 20.0  # 13 s for members that hang, plus the time of the tool that evaluates the expression
LOAD_SECONDS = 60.0
_METER = Modules("rmqcluster_meter_sample", "rmqcluster_code")
_LOAD = json_answer(_METER.run("rmqcluster_code:copy(rmqcluster_meter_sample, nodes())"))

T = TypeVar("T")
Row = Mapping[str, Any]


class Sampler:
    """Takes samples through the broker `node`, on which `read_json` evaluates an Erlang expression."""

    def __init__(self, read_json: Callable[..., Any], node: str) -> None:
        self._read_json = read_json
        self._node = node

    def take(self, weigh_queues: bool) -> Sample:
        """Take a sample, after loading the meter if a broker lacks it. Raises CommandFailed.

        With `weigh_queues`, the size of every queue's files is measured too.
        """
        options = as_json({"weigh_queues": weigh_queues, "mark": intended.PARAMETER})
        # If a member has restarted, load the meter first, or that member would count as silent. After that, take
        # the sample even if another member still lacks it.
        answer = self._take_if_loaded("[node() | nodes()]", options)
        if answer is None:
            self._read_json(_LOAD, deadline_seconds=LOAD_SECONDS)
            answer = self._take_if_loaded("[node()]", options)
        try:
            return parse(answer)
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            error_type = type(error).__name__  # Only the type: the error's text may quote the name of an account.
            raise CommandFailed(
                f"the broker of {self._node} reported its workload in an unknown form ({error_type})"
            ) from error

    def _take_if_loaded(self, nodes: str, options: str) -> Any:
        """Take a sample, or return None if any of `nodes`, an Erlang expression, has not loaded the meter."""
        # Unlike `_METER.call`, this does not send the meter's source with every sample.
        take = _METER.renamed(
            "case erlang:module_loaded(rmqcluster_meter_sample) of "
            f"true -> rmqcluster_meter_sample:take_if_loaded({nodes}, {options}); false -> null end"
        )
        return self._read_json(json_answer(take), deadline_seconds=SAMPLE_SECONDS)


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
