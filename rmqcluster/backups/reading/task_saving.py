"""Reads what has changed in the task database since the last point, from one snapshot.

It needs no pg_dump, whose version would have to follow the server's, and which would send every row each time.
"""

import hashlib
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing

from rmqcluster.backups.model.blob import Blob
from rmqcluster.backups.model.manifest import Dumped
from rmqcluster.backups.model.tasks import HeldTasks, Stretch, identifiers
from rmqcluster.errors import CommandFailed
from rmqcluster.tasks.migrations.first_tables import REVISION
from rmqcluster.tasks.storage.database import Connection, dial, translated
from rmqcluster.tasks.storage.schema import TABLES

STRETCH_PAGES = 64  # half a MiB
PART_BYTES = 2 * 2**20  # A stretch can be far larger than its pages, since long values are kept outside them.
# The timeouts end the snapshot of a frozen service, which would keep PostgreSQL from removing old rows.
_SESSION = """
    set lock_timeout = '10s'; set statement_timeout = '10min'; set idle_in_transaction_session_timeout = '10min';
    set client_encoding = 'UTF8'; set datestyle = 'ISO'; set timezone = 'UTC'; set extra_float_digits = 3;
    set jit = off; set default_transaction_isolation = 'repeatable read'; set default_transaction_read_only = on"""
_PRESENT = "select name from unnest(%s::text[]) as name where to_regclass(name) is not null"
_OTHER_TABLES = """select count(*) as tables from pg_tables where schemaname not in ('pg_catalog', 'information_schema')
    and tablename <> all(%s::text[]) and tablename <> 'alembic_version'"""
# A row's place and its transaction name one version of it, but only within one file and one run of the server.
_LAYOUT = """select pg_relation_size(oid) / current_setting('block_size')::int as pages,
        concat(pg_postmaster_start_time(), ' ', pg_relation_filenode(oid)) as origin,
        array(select attname::text from pg_attribute where attrelid = pg_class.oid and attnum > 0 and not attisdropped
            order by attnum) as columns
    from pg_class where oid = %s::regclass"""
_FINGERPRINTS = """select first_page, held.* from generate_series(0, {pages}, {step}) as first_page, lateral (
        select count(*) as count, sum(hashtidextended(ctid, xmin::text::bigint))::text as versions from {table}
        where ctid >= format('(%s,0)', first_page)::tid and ctid < format('(%s,0)', first_page + {step})::tid) as held
    where held.count > 0"""
_ROWS = "copy (select {columns} from {table} where ctid >= '({first},0)' and ctid < '({end},0)') to stdout"
Store = Callable[[bytes], Blob]


def save_tasks(where: str, previous: HeldTasks | None, store: Store) -> HeldTasks | None:
    """Pass what `previous` lacks to `store`, and return what the point holds; None if there are no tables for tasks.

    `where` is the database's address. Raises DatabaseUnavailable, CommandFailed, and whatever `store` raises.
    """
    with closing(dial(where, "rmqcluster-points")) as connection, translated():
        connection.execute(_SESSION)
        tables = [row.name for row in connection.execute(_PRESENT, (list(TABLES),))]
        if "task" not in tables:
            return None
        with connection.transaction():
            # Before the snapshot begins, or tables that a restore has just replaced would look empty.
            connection.execute(f"lock table {identifiers(tables)} in access share mode")
            return _Snapshot(connection, previous, store).save(tables)


class _Snapshot:
    """One reading of the tables."""

    def __init__(self, connection: Connection, previous: HeldTasks | None, store: Store) -> None:
        self._connection = connection
        self._store = store
        self._earlier = {(held.table, held.first_page): held for held in (previous.stretches if previous else ())}

    def save(self, tables: Sequence[str]) -> HeldTasks:
        execute = self._connection.execute
        [(revision,)] = execute("select version_num from alembic_version").fetchall()
        if revision != REVISION:
            raise CommandFailed(f"the tasks have schema {revision}, of a newer rmqcluster. Update the backup service")
        columns = {}
        stretches = []
        tasks = 0
        for table in tables:
            [layout] = execute(_LAYOUT, (table,)).fetchall()
            columns[table] = layout.columns
            query = _FINGERPRINTS.format(table=table, pages=layout.pages, step=STRETCH_PAGES)
            for row in execute(query).fetchall():
                fingerprint = _digest(f"{layout.origin} {layout.columns} {row.count} {row.versions}".encode())
                stretches.append(self._stretch(table, layout.columns, row.first_page, fingerprint))
                tasks += row.count if table == "task" else 0
        is_known = "task_origin" in tables and execute("select from task_origin where known").rowcount == 1
        [(other_tables,)] = execute(_OTHER_TABLES, (list(TABLES),)).fetchall()
        dumped = Dumped(self._connection.info.server_version // 10_000, revision, tasks)
        return HeldTasks(dumped, is_known, other_tables, columns, tuple(stretches))

    def _stretch(self, table: str, columns: Sequence[str], first_page: int, fingerprint: str) -> Stretch:
        """Return a stretch, after storing those of its parts that the last point lacks."""
        earlier = self._earlier.get((table, first_page))
        if earlier and earlier.fingerprint == fingerprint:
            return earlier
        stored = dict(earlier.parts) if earlier else {}
        parts = []
        for rows in self._parts(table, columns, first_page):
            digest = _digest(rows)
            parts.append((digest, stored.get(digest) or self._store(zlib.compress(rows, level=1))))
        return Stretch(table, first_page, fingerprint, tuple(parts))

    def _parts(self, table: str, columns: Sequence[str], first_page: int) -> Iterator[bytes]:
        """Yield a stretch's rows in parts of about PART_BYTES. No row is split, so parts load in any order."""
        query = _ROWS.format(
            columns=identifiers(columns), table=table, first=first_page, end=first_page + STRETCH_PAGES
        )
        part = bytearray()
        with self._connection.cursor() as cursor, cursor.copy(query) as rows:
            for row in rows:
                part += row
                if len(part) >= PART_BYTES:
                    yield bytes(part)
                    part.clear()
        if part:
            yield bytes(part)


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:24]
