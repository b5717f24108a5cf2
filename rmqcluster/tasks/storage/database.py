"""PostgreSQL: where it is, its schema, and what its errors mean."""

import json
import os
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
from psycopg import sql
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from psycopg.rows import namedtuple_row

from rmqcluster.base.config import table
from rmqcluster.base.config.parse import has_cut_password
from rmqcluster.base.config.secrets import cleaned, spellings, verbatim
from rmqcluster.base.config.sources import Reader
from rmqcluster.errors import ConfigurationError, RmqclusterError
from rmqcluster.tasks.errors import DatabaseUnavailable as DatabaseUnavailable
from rmqcluster.tasks.errors import TablesMissing
from rmqcluster.tasks.storage.schema import CREATE_SIDE_TABLES, LOCK, MIGRATIONS, TABLES, revisions
from rmqcluster.tasks.storage.steps import Bracket, Statement, Steps, bracketed, drive

# A host that is gone is noticed within seconds, with and without unanswered bytes. A leader that is cut off from it
# must let go of the inbox soon, and loses nothing by connecting again.
NETWORK: Mapping[str, Any] = {
    "connect_timeout": 5,
    "tcp_user_timeout": 3000,
    "keepalives_idle": 3,
    "keepalives_interval": 1,
    "keepalives_count": 3,
}
# A process that was stopped keeps its locks for ever, unless the server gives it up (measured).
TIMEOUTS = {"idle_in_transaction_session_timeout": "3s", "lock_timeout": "3s", "statement_timeout": "60s"}
# An application's call fails with its connection, so that outlasts a stall.
GRACE_SECONDS = 15
CLIENT_NETWORK: Mapping[str, Any] = {
    **NETWORK,
    "connect_timeout": GRACE_SECONDS,
    "tcp_user_timeout": 1000 * GRACE_SECONDS,
    "keepalives_count": GRACE_SECONDS - NETWORK["keepalives_idle"],
}
CLIENT_TIMEOUTS = {**TIMEOUTS, "idle_in_transaction_session_timeout": f"{GRACE_SECONDS}s"}
Connection = psycopg.Connection[Any]


class Deposed(RmqclusterError):
    """Another scheduler leads now."""


def configured_database(environ: Mapping[str, str] = os.environ, dotenv: Path | None = Path(".env")) -> str:
    """Where the environment, or `.env`, says that it is. Raises ConfigurationError."""
    reader = Reader(environ, dotenv, lenient=False)
    url, password = reader.secret(table.DATABASE_URL), reader.secret(table.POSTGRES_PASSWORD)
    found = (
        url.value
        if url is not None
        else make_conninfo(
            host=reader.value(table.POSTGRES_HOST),
            port=reader.value(table.POSTGRES_PORT),
            dbname=reader.value(table.POSTGRES_DB),
            user=reader.value(table.POSTGRES_USER),
            password=password.value if password is not None else None,
        )
    )
    if reader.problems:
        raise ConfigurationError("\n".join(reader.problems))
    if url is not None:
        return str(found)
    if password is not None and len(spellings(password.value)) > 1:
        return cleaned(found, make_conninfo(found, password=verbatim(password.value)))
    return found


@contextmanager
def translated() -> Iterator[None]:
    """Raises DatabaseUnavailable for a lost or refused connection, and for a server that cannot do its work."""
    try:
        yield
    except psycopg.errors.UndefinedTable:
        raise TablesMissing("PostgreSQL has no tables for tasks yet: a scheduler makes them when it starts") from None
    except (psycopg.OperationalError, psycopg.InternalError, psycopg.errors.InsufficientPrivilege) as error:
        words = str(error).strip().partition("\n")[0] or "the connection was lost"
        raise DatabaseUnavailable(f"PostgreSQL: {words}. See RMQCLUSTER_DATABASE_URL or POSTGRES_HOST") from error


def connect(where: str, name: str) -> Connection:
    """A session with `TIMEOUTS` that commits each statement by itself, outside of a `transaction()`.

    Not for a pooler in transaction mode. Raises ConfigurationError for what is no address.
    """
    with ExitStack() as failed, translated():
        connection: Connection = failed.enter_context(closing(drive(login(where, name, NETWORK), dial)))
        connection.execute("; ".join(f"set {setting} = '{value}'" for setting, value in TIMEOUTS.items()))
        failed.pop_all()
    return connection


def login(where: str, name: str, network: Mapping[str, Any] = CLIENT_NETWORK) -> Steps[Any]:
    """Yields addresses to `dial`, and returns the connection."""
    first, *others = spellings(where)  # the server may store the password with the line end of its file
    try:
        return (yield _address(first, name, network))
    except DatabaseUnavailable as error:
        if not others or isinstance(error.__cause__, psycopg.errors.ConnectionTimeout):
            raise
    return (yield _address(others[0], name, network))


def dial(address: str) -> Connection:
    with translated():
        return psycopg.connect(address, autocommit=True, row_factory=namedtuple_row)


def _address(where: str, name: str, network: Mapping[str, Any]) -> str:
    wrong = ConfigurationError(
        "RMQCLUSTER_DATABASE_URL: give postgresql://USER:PASSWORD@HOST:PORT/DATABASE; "
        "percent-encode user and password, as %2F for / and %40 for @"
    )
    try:
        given = _parameters(where)
    except psycopg.ProgrammingError:  # its words hold the password
        raise wrong from None
    if _is_misread(where):
        raise wrong
    if _has_several_hosts(given):  # each connection waits so long for a lost one before it tries the next
        network = {**network, "connect_timeout": NETWORK["connect_timeout"]}
    # PgBouncer refuses `options`.
    return make_conninfo("", **{**given, "application_name": name, "options": "", **network})


def _is_misread(where: str) -> bool:
    """libpq ends a login at the first @ or /. It would look the rest of the password up as a host, and show it."""
    if not where.startswith(("postgresql://", "postgres://")):
        return False
    hosts = where.partition("://")[2].partition("/")[0].partition("@")[2].partition("?")[0]
    return "@" in hosts or has_cut_password(where)


def execute(
    connection: Connection, statements: list[Statement], bracket: Bracket | None = None, *, may_prepare: bool = False
) -> list[Any]:
    """The rows of the last one, as named tuples, whatever factories the connection has."""
    return drive(bracketed(statements, bracket), partial(_rows, connection, may_prepare))


def _rows(connection: Connection, may_prepare: bool, statement: Statement) -> list[Any]:
    with translated(), psycopg.Cursor(connection, row_factory=namedtuple_row) as cursor:
        cursor.execute(statement.text, statement.values, prepare=may_prepare and statement.is_frequent)
        return [] if cursor.description is None else cursor.fetchall()


def for_programs(where: str) -> tuple[str, str]:
    """For psql and pg_dump: an address without secrets, as it is an argument, and the password that works."""
    with closing(connect(where, "rmqcluster backup")) as connection:
        password = connection.info.password
    given = {name: value for name, value in _parameters(where).items() if not name.endswith("password")}
    return make_conninfo("", **{**given, "connect_timeout": NETWORK["connect_timeout"]}), password


def described(where: str) -> str:
    """For people, without the login."""
    given = _parameters(where)
    host = given.get("host") or given.get("hostaddr") or "libpq's default host"
    return f"the database {given.get('dbname') or 'of its user'} at {host}:{given.get('port') or 5432}"


def _parameters(where: str) -> dict[str, Any]:
    """Of several hosts, libpq takes the first that answers unless it is told otherwise, and that may be a standby."""
    given: dict[str, Any] = dict(conninfo_to_dict(where))
    return {"target_session_attrs": "read-write", **given} if _has_several_hosts(given) else given


def _has_several_hosts(parameters: Mapping[str, Any]) -> bool:
    return "," in f"{parameters.get('host', '')}{parameters.get('hostaddr', '')}"


def audit(connection: Connection, by: str, what: str, subject: str, before: Any = None, after: Any = None) -> None:
    """Add a line to the audit trail."""
    line = audit_line(by, what, subject, before, after)
    connection.execute(line.text, line.values)


def audit_line(by: str, what: str, subject: str, before: Any = None, after: Any = None) -> Statement:
    values = by, what, subject, *(None if one is None else json.dumps(one) for one in (before, after))
    return Statement("insert into audit (actor, what, subject, before, after) values (%s, %s, %s, %s, %s)", values)


def _is_up_to_date(where: str) -> bool:
    missing = "select from unnest(%s::text[]) as name where to_regclass(name) is null"
    current = "select from alembic_version, task_origin where version_num = %s"
    with closing(connect(where, "rmqcluster migrations")) as connection, translated():
        if connection.execute(missing, ([*TABLES, "alembic_version"],)).rowcount:
            return False
        return connection.execute(current, (max(revisions()),)).rowcount == 1


def migrate(where: str) -> None:
    """Bring the schema up to date; several processes may do so at once. Raises ConfigurationError for a newer one."""
    if _is_up_to_date(where):  # any role can hold the lock below
        return
    from alembic import command
    from alembic.config import Config
    from alembic.util import CommandError
    from sqlalchemy import NullPool, create_engine
    from sqlalchemy.exc import DBAPIError

    config = Config()
    config.set_main_option("script_location", str(MIGRATIONS))

    def opened() -> Connection:
        found = connect(where, "rmqcluster migrations")
        found.autocommit, found.row_factory = False, psycopg.rows.tuple_row
        return found

    engine = create_engine("postgresql+psycopg://", creator=opened, poolclass=NullPool)
    try:
        with translated(), engine.begin() as connection:
            connection.exec_driver_sql(f"select pg_advisory_xact_lock({LOCK})")
            config.attributes["connection"] = connection
            command.upgrade(config, "head")
            connection.exec_driver_sql(CREATE_SIDE_TABLES)
    except CommandError as error:
        raise ConfigurationError(
            f"the database has a schema that this version does not know ({error}): update rmqcluster"
        ) from error
    except DBAPIError as error:  # a connection that was lost in the meantime, or a lock that was not free
        raise DatabaseUnavailable(f"PostgreSQL: {error.orig}") from error


def change_password(where: str, password: str) -> None:
    """Safe to repeat. Only a hash goes to the server, which may log statements. Raises DatabaseUnavailable."""
    try:
        connection = connect(where, "rmqcluster-rotate")
    except DatabaseUnavailable:
        connection = connect(make_conninfo(where, password=password), "rmqcluster-rotate")
    with translated(), connection:
        stored = connection.pgconn.encrypt_password(password.encode(), connection.info.user.encode()).decode()
        connection.execute(sql.SQL("alter role current_user password {}").format(stored))
