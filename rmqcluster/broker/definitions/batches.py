"""Divides an import into batches, so that a deadline limits the time without progress, and not the whole work. Pure.

Batches should not be smaller than necessary: after each import, RabbitMQ collects the garbage of all its processes.
"""

from collections.abc import Iterator, Mapping, Sequence

from rmqcluster.broker.definitions.conversion import CLASSIC, TYPE
from rmqcluster.broker.definitions.rows import Row

# The work in one batch. Importing a binding counts as 1.
WORK_MAX = 500
_WORK = {"vhosts": 100, "queues": 20, "bindings": 1}
_OTHER_WORK = 2.5  # also that of a classic queue, which needs no election
# The order in which RabbitMQ imports the sections of one document.
IMPORT_ORDER = (
    *("users", "vhosts", "permissions", "exchanges", "topic_permissions"),
    *("global_parameters", "policies", "parameters", "queues", "bindings"),
)


def batches(definitions: Mapping[str, Sequence[Row]], work_max: int = WORK_MAX) -> Iterator[dict[str, list[Row]]]:
    """Yield documents that together have all the rows, in their given order."""
    batch: dict[str, list[Row]] = {}
    batch_work = 0.0
    for section, rows in definitions.items():
        for row in rows:
            work = _work(section, row)
            if batch and batch_work + work > work_max:
                yield batch
                batch = {}
                batch_work = 0.0
            batch.setdefault(section, []).append(row)
            batch_work += work
    if batch:
        yield batch


def _work(section: str, row: Row) -> float:
    arguments = row.get("arguments")
    is_classic_queue = section == "queues" and isinstance(arguments, Mapping) and arguments.get(TYPE) == CLASSIC
    return _OTHER_WORK if is_classic_queue else _WORK.get(section, _OTHER_WORK)
