"""Connects to the task database, migrates its schema, and translates psycopg's errors into ours.

Throughout, `where` is a PostgreSQL URL or connection string, and `name` is the connection's `application_name`.
"""

import json
import logging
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
from rmqcluster.base.config.secrets import marks_warning
from rmqcluster.base.config.sources import Reader
from rmqcluster.errors import ConfigurationError, RmqclusterError
from rmqcluster.tasks.errors import DatabaseUnavailable, TablesMissing
from rmqcluster.tasks.storage.schema import CREATE_SIDE_TABLES, LOCK, MIGRATIONS, TABLES, revisions
from rmqcluster.tasks.storage.steps import Bracket, Statement, bracketed, drive

log = logging.getLogger("rmqcluster.tasks")

# libpq's settings for a scheduler. They notice a dead host within seconds, whether or not data is in flight. A
# leader that is cut off from PostgreSQL must let go of its inbox queue soon, and loses nothing by connecting
# again.
NETWORK: Mapping[str, Any] = {
    "connect_timeout": 5,
    "tcp_user_timeout": 3000,
    "keepalives_idle": 3,
    "keepalives_interval": 1,
    "keepalives_count": 3,
}
# Without these, a process that was frozen inside a transaction would keep its locks for ever.
TIMEOUTS = {"idle_in_transaction_session_timeout": "3s", "lock_timeout": "3s", "statement_timeout": "60s"}
# An application's call fails when its connection breaks, so its limits are long enough to outlast a stall.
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
    """This scheduler has lost the leadership, and must not record anything more."""


def configured_database(environ: Mapping[str, str] = os.environ, dotenv: Path | None = Path(".env")) -> str:
    """Return the address of the task database from the environment or `.env`.

    Raises ConfigurationError if a setting is wrong.
    """
    reader = Reader(environ, dotenv, lenient=False)
    url = reader.secret(table.DATABASE_URL)
    password = reader.secret(table.POSTGRES_PASSWORD)
    if url is not None:
        address = url.value
    else:
        address = make_conninfo(
            host=reader.value(table.POSTGRES_HOST),
            port=reader.value(table.POSTGRES_PORT),
            dbname=reader.value(table.POSTGRES_DB),
            user=reader.value(table.POSTGRES_USER),
            password=password.value if password is not None else None,
        )
    if reader.problems:
        raise ConfigurationError("\n".join(reader.problems))
    if url is None and (warning := marks_warning(reader.file_of(table.POSTGRES_PASSWORD))):
        log.warning("%s", warning)
    return address


@contextmanager
def translated() -> Iterator[None]:
    """Turn some of psycopg's errors in the block into DatabaseUnavailable, or its subclass TablesMissing.

    That covers a lost or refused connection, a missing right, and a server that cannot do its work. Other errors, such
    as invalid SQL or a violated constraint, pass unchanged.
    """
    try:
        yield
    except psycopg.errors.UndefinedTable:
        raise TablesMissing("PostgreSQL has no tables for tasks yet: a scheduler makes them when it starts") from None
    except (psycopg.OperationalError, psycopg.InternalError, psycopg.errors.InsufficientPrivilege) as error:
        reason = str(error).strip().partition("\n")[0] or "the connection was lost"
        raise DatabaseUnavailable(f"PostgreSQL: {reason}. See RMQCLUSTER_DATABASE_URL or POSTGRES_HOST") from error


def connect(where: str, name: str) -> Connection:
    """Open a connection with the session settings `TIMEOUTS`. Outside a `transaction()`, each statement commits
    itself.

    Those settings do not work through a pooler in transaction mode. Raises ConfigurationError if `where` is not a valid
    address, and DatabaseUnavailable if the connection fails.
    """
    with ExitStack() as on_failure, translated():
        connection: Connection = on_failure.enter_context(closing(dial(where, name, NETWORK)))
        connection.execute("; ".join(f"set {setting} = '{value}'" for setting, value in TIMEOUTS.items()))
        on_failure.pop_all()
    return connection


def dial(where: str, name: str, network: Mapping[str, Any] = CLIENT_NETWORK) -> Connection:
    """Open a connection in autocommit mode, whose rows are named tuples. Raises DatabaseUnavailable."""
    with translated():
        return psycopg.connect(full_address(where, name, network), autocommit=True, row_factory=namedtuple_row)


def full_address(where: str, name: str, network: Mapping[str, Any] = CLIENT_NETWORK) -> str:
    """Build the full connection string. Raises ConfigurationError, without showing the password, if `where` is
    invalid.
    """
    invalid_url = ConfigurationError(
        "RMQCLUSTER_DATABASE_URL: give postgresql://USER:PASSWORD@HOST:PORT/DATABASE; "
        "percent-encode user and password, as %2F for / and %40 for @"
    )
    try:
        parameters = _parameters(where)
    except psycopg.ProgrammingError:  # its message may contain the password
        raise invalid_url from None
    if _is_misread(where):
        raise invalid_url
    # Each new connection waits this long for a lost host before it tries the next, so keep it short.
    if _has_several_hosts(parameters):
        network = {**network, "connect_timeout": NETWORK["connect_timeout"]}
    # Clear `options`, because PgBouncer refuses that parameter.
    return make_conninfo("", **{**parameters, "application_name": name, "options": "", **network})


def _is_misread(where: str) -> bool:
    """Tell whether libpq would take a part of the URL's password for the host.

    libpq ends the login at the first @ or /. It would look up the rest of the password as a host name, and show it in
    its error.
    """
    if not where.startswith(("postgresql://", "postgres://")):
        return False
    hosts = where.partition("://")[2].partition("/")[0].partition("@")[2].partition("?")[0]
    return "@" in hosts or has_cut_password(where)


def execute(
    connection: Connection, statements: list[Statement], bracket: Bracket | None = None, *, may_prepare: bool = False
) -> list[Any]:
    """Execute the statements, inside the transaction or savepoint `bracket` if any, and return the last one's rows.

    The rows are named tuples, whatever row or cursor factory the connection has. With `may_prepare`, a statement that
    `is_frequent` is prepared on the server.
    """
    return drive(bracketed(statements, bracket), partial(_rows, connection, may_prepare))


def _rows(connection: Connection, may_prepare: bool, statement: Statement) -> list[Any]:
    with translated(), psycopg.Cursor(connection, row_factory=namedtuple_row) as cursor:
        cursor.execute(statement.text, statement.values, prepare=may_prepare and statement.is_frequent)
        return [] if cursor.description is None else cursor.fetchall()


def for_programs(where: str) -> tuple[str, str]:
    """Return an address for psql and pg_dump, and separately the password with which a login has just worked.

    The address has no secrets, because it becomes a command-line argument.
    """
    with closing(connect(where, "rmqcluster backup")) as connection:
        password = connection.info.password
    parameters = {name: value for name, value in _parameters(where).items() if not name.endswith("password")}
    return make_conninfo("", **{**parameters, "connect_timeout": NETWORK["connect_timeout"]}), password


def described(where: str) -> str:
    """Name the database and its host for a message, without user or password."""
    parameters = _parameters(where)
    host = parameters.get("host") or parameters.get("hostaddr") or "libpq's default host"
    return f"the database {parameters.get('dbname') or 'of its user'} at {host}:{parameters.get('port') or 5432}"


def _parameters(where: str) -> dict[str, Any]:
    """Parse an address into libpq's parameters. If it has several hosts, ask for the one that takes writes.

    libpq would otherwise use the first host that answers, which may be a standby.
    """
    parameters: dict[str, Any] = dict(conninfo_to_dict(where))
    return {"target_session_attrs": "read-write", **parameters} if _has_several_hosts(parameters) else parameters


def _has_several_hosts(parameters: Mapping[str, Any]) -> bool:
    return "," in f"{parameters.get('host', '')}{parameters.get('hostaddr', '')}"


def audit(connection: Connection, by: str, what: str, subject: str, before: Any = None, after: Any = None) -> None:
    """Add a line to the audit trail at once. See `audit_line`."""
    line = audit_line(by, what, subject, before, after)
    connection.execute(line.text, line.values)


def audit_line(by: str, what: str, subject: str, before: Any = None, after: Any = None) -> Statement:
    """Return the statement that records that `by` did `what` to `subject`. `before` and `after` are stored as JSON."""
    values = by, what, subject, *(None if state is None else json.dumps(state) for state in (before, after))
    return Statement("insert into audit (actor, what, subject, before, after) values (%s, %s, %s, %s, %s)", values)


def _is_up_to_date(where: str) -> bool:
    """Tell whether all tables exist, and the schema has the newest revision."""
    missing_tables = "select from unnest(%s::text[]) as name where to_regclass(name) is null"
    current_revision = "select from alembic_version, task_origin where version_num = %s"
    with closing(connect(where, "rmqcluster migrations")) as connection, translated():
        if connection.execute(missing_tables, ([*TABLES, "alembic_version"],)).rowcount:
            return False
        return connection.execute(current_revision, (max(revisions()),)).rowcount == 1


def migrate(where: str) -> None:
    """Bring the schema up to date. Several processes may do this at the same time.

    Raises ConfigurationError if the schema is newer than this release.
    """
    if _is_up_to_date(where):  # Avoid the advisory lock below if possible, because any role could be holding it.
        return
    from alembic import command
    from alembic.config import Config
    from alembic.util import CommandError
    from sqlalchemy import NullPool, create_engine
    from sqlalchemy.exc import DBAPIError

    config = Config()
    config.set_main_option("script_location", str(MIGRATIONS))

    def open_connection() -> Connection:
        driver_connection = connect(where, "rmqcluster migrations")
        driver_connection.autocommit = False
        driver_connection.row_factory = psycopg.rows.tuple_row
        return driver_connection

    engine = create_engine("postgresql+psycopg://", creator=open_connection, poolclass=NullPool)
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
    except DBAPIError as error:  # the connection was lost in the meantime, or a lock was not free
        raise DatabaseUnavailable(f"PostgreSQL: {error.orig}") from error


def change_password(where: str, password: str) -> None:
    """Change the password of the role that `where` logs in as. Raises DatabaseUnavailable.

    It is safe to repeat, because the new password is tried if the old one fails. Only a hash goes to the server, which
    may log statements.
    """
    try:
        connection = connect(where, "rmqcluster-rotate")
    except DatabaseUnavailable:
        connection = connect(make_conninfo(where, password=password), "rmqcluster-rotate")
    with translated(), connection:
        password_hash = connection.pgconn.encrypt_password(password.encode(), connection.info.user.encode()).decode()
        connection.execute(sql.SQL("alter role current_user password {}").format(password_hash))
