"""Sets up PostgreSQL roles for applications, which may submit, read, await and cancel tasks, and change nothing
else.

Rights on tables and columns do most of that. The triggers in `schema.GUARDS` limit the values that such a role writes.
"""

import logging
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from threading import Event

import psycopg
from psycopg import sql

from rmqcluster.base.commands import Command, shell_word
from rmqcluster.base.text import printable
from rmqcluster.errors import OperationRefused, WrongArgument
from rmqcluster.tasks.errors import DatabaseUnavailable
from rmqcluster.tasks.storage.compatibility import IS_EXTENDED
from rmqcluster.tasks.storage.database import TIMEOUTS, Connection, audit, connect, translated
from rmqcluster.tasks.storage.records import READABLE
from rmqcluster.tasks.storage.schema import GUARDS, LOCK

log = logging.getLogger("rmqcluster.scheduler")

AGAIN_SECONDS = 5.0  # the pause before another try while PostgreSQL is unavailable
NAME_BYTES_MAX = 63  # PostgreSQL cuts a longer name, which may then be another role's

# There is no right on the dead letters, because one may be a worker's message with its secret token.
_RIGHTS = f"""
    grant connect on database {{database}} to {{role}};
    grant usage on schema {{schema}} to {{role}};
    grant select on definition, definition_extension, attempt, history, worker, worker_extension, scheduler,
        task_origin to {{role}};
    grant select (number, {READABLE}), update (cancel_by),
        insert (id, definition, key, payload, priority, ready_at, deadline, submitted_by) on task to {{role}};
    grant insert (task, attempt, after, rule, reason, actor) on history to {{role}};
    grant insert (actor, what, subject) on audit to {{role}}"""
# Grants the rights on the later side tables to every role that may submit, including those set up by an earlier
# release.
_LATER_RIGHTS = """
    do $$ declare one regrole; begin
        for one in select grantee from pg_attribute, aclexplode(attacl)
            where attrelid = 'task'::regclass and attname = 'payload' and privilege_type = 'INSERT' and grantee <> 0
                and exists (
                    select from pg_class where oid = to_regclass('task_wait') and pg_has_role(relowner, 'usage'))
        loop
            execute format('grant select on worker_ability, attempt_log to %s', one);
            execute format('grant select, insert, update on task_wait to %s', one);
            if to_regclass('task_unique_key') is not null then
                execute format(
                    'grant select, insert (task, definition, key), update (is_held) on task_unique_key to %s', one);
            end if;
        end loop;
    end $$"""
_REFUSE = """
    create function task_refuse() returns trigger language plpgsql as $$ begin
        raise insufficient_privilege using message = 'permission denied for such a row of table ' || tg_table_name;
    end $$;
    alter function task_refuse owner to {owner}"""
# Take turns, because two grants at once make each other fail, and a restore drops the tables.
_TAKE_LOCK = f"select pg_advisory_xact_lock({LOCK})"
# Creating a trigger waits for open transactions that have written to its table, and the leader has to wait behind
# it. So give up quickly.
_GUARD = f"set local lock_timeout = '300ms'; {GUARDS}; set local lock_timeout = '{TIMEOUTS['lock_timeout']}'"
_TABLES = f"""
    select current_database() as database, nspname as schema, pg_get_userbyid(relowner) as owner,
        pg_has_role(relowner, 'usage') as is_ours, to_regproc('task_refuse') is not null as is_guarded,
        {IS_EXTENDED} as is_extended
    from pg_class join pg_namespace n on n.oid = relnamespace where pg_class.oid = 'task'::regclass"""  # noqa: S608
_ROLE = """
    select shobj_description(oid, 'pg_authid') as mark, rolname in (current_user, session_user) as is_me
    from pg_roles where rolname::text = %s"""


@dataclass(frozen=True, slots=True)
class ApplicationRole:
    """The name and password of the role for applications that a scheduler creates."""

    name: str
    password: str = field(repr=False)


def grant(connection: Connection, role: str, by: str) -> None:
    """Give an application's rights to a role that exists. The role keeps whatever other rights it has.

    Raises WrongArgument if there is no such role, and OperationRefused if the rights cannot be granted.
    """
    with translated(), connection.transaction():
        connection.execute(_TAKE_LOCK)
        if not role.isprintable() or connection.execute(_ROLE, (role,)).fetchone() is None:
            raise WrongArgument(f"PostgreSQL has no role {role!r}; create it first, with CREATE ROLE … LOGIN")
        _give_rights(connection, role)
        audit(connection, by, "granted", role)


def provide(database: str, role: ApplicationRole | None, ended: Event) -> None:
    """Create the applications' role, if one is configured, and bring the rights of all such roles up to date.

    The leader runs this once in each term, on a thread of its own, so that no task waits for it or is stopped by its
    failure. While PostgreSQL is unavailable it tries again, until the term has `ended`.
    """
    if role is not None:
        _set_up(database, partial(_create, role=role), f"POSTGRES_APP_USER: the role {role.name!r} is", ended)
    _set_up(database, _guard, "the limits of applications' roles are", ended)


def _set_up(database: str, act: Callable[[Connection], None], subject: str, ended: Event) -> None:
    """Call `act` with a new connection, and try again while PostgreSQL is unavailable. Failures are only logged.

    `subject` begins the sentence in the log.
    """
    while not ended.is_set():
        try:
            with closing(connect(database, "rmqcluster roles")) as connection:
                act(connection)
            return
        except (OperationRefused, psycopg.Error) as error:
            log.warning("%s not set up: %s", subject, printable(str(error).partition("\n")[0]))
            return
        except DatabaseUnavailable as error:
            log.warning("%s not set up yet: %s", subject, error)
        ended.wait(AGAIN_SECONDS)


def _guard(connection: Connection) -> None:
    """Give the current limits, and the rights on newer tables, to roles that an earlier release has set up."""
    with translated(), connection.transaction():
        connection.execute(_TAKE_LOCK)
        connection.execute(_LATER_RIGHTS)
        connection.execute(_GUARD)


def _create(connection: Connection, role: ApplicationRole) -> None:
    """Create the role, or set its password if a scheduler has created it before, and grant it the rights.

    A comment on the role marks it as ours. Roles belong to the whole server, so the comment names the database. Raises
    OperationRefused for a role that exists without that comment.
    """
    if not role.name.isprintable() or not 0 < len(role.name.encode()) <= NAME_BYTES_MAX:
        raise OperationRefused(f"give a name of up to {NAME_BYTES_MAX} bytes")
    mark = f"rmqcluster: applications of the database {connection.info.dbname}"
    with translated(), connection.transaction():
        connection.execute(_TAKE_LOCK)
        existing = connection.execute(_ROLE, (role.name,)).fetchone()
        if existing is not None and existing.is_me:
            raise OperationRefused("it is the scheduler's own user; choose another name")
        if existing is not None and existing.mark != mark:
            advice = f"choose another name, or give it the rights with: {Command('task grant')} {shell_word(role.name)}"
            raise OperationRefused(f"it exists, and no scheduler of this database created it; {advice}")
        # Only a hash goes to the server, which may log statements.
        password_hash = connection.pgconn.encrypt_password(role.password.encode(), role.name.encode(), b"scram-sha-256")
        create_role = "create role {0} login password {1}; comment on role {0} is {2}"
        statement = sql.SQL(create_role if existing is None else "alter role {0} password {1}")
        try:
            connection.execute(statement.format(sql.Identifier(role.name), password_hash.decode(), mark))
        except psycopg.errors.InsufficientPrivilege:
            advice = f"give it CREATEROLE, or create a role yourself and type: {Command('task grant')} ROLE"
            raise OperationRefused(f"the scheduler's user may not manage it; {advice}") from None
        _give_rights(connection, role.name)


def _give_rights(connection: Connection, role: str) -> None:
    """Grant the role an application's rights, and create the triggers that limit them if they are missing."""
    [tables] = connection.execute(_TABLES)
    if not tables.is_ours:  # PostgreSQL itself would only warn, and grant nothing
        raise OperationRefused(f"only {tables.owner}, who owns the task tables, can grant rights on them; log in so")
    if not tables.is_extended:
        raise OperationRefused("only schedulers of an earlier release have used this database; update them first")
    names = {"role": role, "database": tables.database, "schema": tables.schema, "owner": tables.owner}
    identifiers = {key: sql.Identifier(name) for key, name in names.items()}
    if not tables.is_guarded:
        connection.execute(sql.SQL(_REFUSE).format(**identifiers))
    connection.execute(_GUARD)
    connection.execute(sql.SQL(_RIGHTS).format(**identifiers))
    connection.execute(_LATER_RIGHTS)
