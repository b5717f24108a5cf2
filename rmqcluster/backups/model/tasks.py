"""The task database as a restore point holds it, and the SQL that brings it back. Pure.

A table is kept in *stretches* of its pages, so that a point stores only those in which a row has changed. Their blobs
are compressed rows in the text format of COPY. `task_saving.py` reads them from PostgreSQL.
"""

import zlib
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any, NamedTuple, Self

from rmqcluster.backups.model.blob import Blob
from rmqcluster.backups.model.manifest import Dumped
from rmqcluster.errors import CommandFailed
from rmqcluster.tasks.migrations.first_tables import CREATE_FIRST_TABLES, REVISION
from rmqcluster.tasks.storage.schema import CREATE_SIDE_TABLES, TABLES

# Existing tables are emptied rather than dropped, so that an operator's own indexes and views stay.
_EMPTY_TABLES = rf"""
set client_encoding = 'UTF8';
set lock_timeout = '60s';
select to_regclass('task') is null as is_blank \gset
\if :is_blank
{CREATE_FIRST_TABLES}
create table if not exists alembic_version (version_num varchar(32) constraint alembic_version_pkc primary key);
insert into alembic_version values ('{REVISION}') on conflict do nothing;
\endif
{CREATE_SIDE_TABLES}
truncate {", ".join(TABLES)};
"""  # noqa: S608 - made of constants
_CONTINUE_NUMBERS = "".join(
    f"select format('alter table {table} alter number restart with %s', coalesce(max(number), 0) + 1) from {table}"  # noqa: S608 - made of constants
    " \\gexec\n"
    for table in ("task", "history", "audit", "dead_letter")
)


def identifiers(names: Sequence[str]) -> str:
    """Return the names as a list in SQL, each in quotes."""
    return ", ".join('"{}"'.format(name.replace('"', '""')) for name in names)


class Stretch(NamedTuple):
    """The rows in some adjacent pages of a table."""

    table: str
    first_page: int
    fingerprint: str  # of the rows' versions, which PostgreSQL can tell without sending them
    parts: tuple[tuple[str, Blob], ...]  # each with a digest of its rows

    @classmethod
    def from_json(cls, row: Any) -> "Stretch":
        table, first_page, fingerprint, parts = row
        held = tuple((str(digest), Blob.from_json(blob)) for digest, blob in parts)
        return cls(str(table), int(first_page), str(fingerprint), held)


@dataclass(frozen=True, slots=True)
class HeldTasks:
    """The task database in a point. Its stretches may be many, so they are stored apart from `head`, as JSON rows."""

    dumped: Dumped
    is_known: bool  # False if it has started empty in place of another, or is the cluster's very first
    other_tables: int  # how many tables are not rmqcluster's, and so were left out
    columns: Mapping[str, Sequence[str]]  # by table
    stretches: tuple[Stretch, ...]

    def head(self) -> dict[str, Any]:
        """Return everything but the stretches, as JSON."""
        facts = {"is_known": self.is_known, "other_tables": self.other_tables}
        return {"dumped": asdict(self.dumped), "columns": dict(self.columns), **facts}

    @classmethod
    def from_json(cls, head: Any, stretches: Sequence[Any]) -> Self:
        """Raises KeyError, TypeError or ValueError if the parsed JSON has another shape."""
        columns = {table: list(map(str, names)) for table, names in dict(head["columns"]).items()}
        if unknown := columns.keys() - TABLES:
            raise ValueError(f"it has the table {min(unknown)!r}, of a newer rmqcluster")
        parsed = tuple(map(Stretch.from_json, stretches))
        return cls(Dumped(**head["dumped"]), head["is_known"] is True, int(head["other_tables"]), columns, parsed)

    def blobs(self) -> list[Blob]:
        return [blob for stretch in self.stretches for _, blob in stretch.parts]

    def without(self, lost: Collection[Blob]) -> Self:
        """Return it without what needs these blobs, so that the next point reads that again."""
        intact = (stretch for stretch in self.stretches if not any(blob in lost for _, blob in stretch.parts))
        return replace(self, stretches=tuple(intact))

    def dump(self, read: Callable[[Blob], bytes]) -> Iterator[bytes]:
        """Yield the script for psql that `TaskDatabase.load` takes. Raises CommandFailed if a blob is no rows."""
        yield _EMPTY_TABLES.encode()
        for table in filter(self.columns.__contains__, TABLES):  # in an order that suits their foreign keys
            yield f"copy {table} ({identifiers(self.columns[table])}) from stdin;\n".encode()
            for blob in sorted(blob for held in self.stretches if held.table == table for _, blob in held.parts):
                try:
                    yield zlib.decompress(read(blob))
                except zlib.error as error:
                    raise CommandFailed(f"the rows of {table} cannot be read from the point: {error}") from error
            yield b"\\.\n"
        yield _CONTINUE_NUMBERS.encode()
