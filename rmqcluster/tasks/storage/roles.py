"""The rights of an application in PostgreSQL: it submits, reads, awaits and cancels tasks, and changes nothing else."""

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

AGAIN_SECONDS = 5.0
NAME_BYTES_MAX = 63  # PostgreSQL cuts a longer name, which may then be another role's

# Not the dead letters: one may be a worker's message, with its token.
_RIGHTS = f"""
    grant connect on database {{database}} to {{role}};
    grant usage on schema {{schema}} to {{role}};
    grant select on definition, definition_extension, attempt, history, worker, worker_extension, scheduler,
        task_origin to {{role}};
    grant select (number, {READABLE}), update (cancel_by),
        insert (id, definition, key, payload, priority, ready_at, deadline, submitted_by) on task to {{role}};
    grant insert (task, attempt, after, rule, reason, actor) on history to {{role}};
    grant insert (actor, what, subject) on audit to {{role}}"""
# For every role that may submit, so also for one that an earlier release has granted rights.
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
_TURN = f"select pg_advisory_xact_lock({LOCK})"  # two grants at once fail each other, and a restore drops the tables
# A new trigger waits for open transactions that have written to its table, and the leader waits behind it.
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
    """The one that a scheduler creates."""

    name: str
    password: str = field(repr=False)


def grant(connection: Connection, role: str, by: str) -> None:
    """To a role that exists; it keeps whatever rights it has. Raises WrongArgument and OperationRefused."""
    with translated(), connection.transaction():
        connection.execute(_TURN)
        if not role.isprintable() or connection.execute(_ROLE, (role,)).fetchone() is None:
            raise WrongArgument(f"PostgreSQL has no role {role!r}; create it first, with CREATE ROLE … LOGIN")
        _give_rights(connection, role)
        audit(connection, by, "granted", role)


def provide(database: str, role: ApplicationRole | None, ended: Event) -> None:
    """For a leader's term, on a thread of its own: no task waits for this, and no failure of it stops one."""
    if role is not None:
        _set_up(database, partial(_create, role=role), f"POSTGRES_APP_USER: the role {role.name!r} is", ended)
    _set_up(database, _guard, "the limits of applications' roles are", ended)


def _set_up(database: str, act: Callable[[Connection], None], what: str, ended: Event) -> None:
    while not ended.is_set():
        try:
            with closing(connect(database, "rmqcluster roles")) as connection:
                act(connection)
            return
        except (OperationRefused, psycopg.Error) as error:
            log.warning("%s not set up: %s", what, printable(str(error).partition("\n")[0]))
            return
        except DatabaseUnavailable as error:
            log.warning("%s not set up yet: %s", what, error)
        ended.wait(AGAIN_SECONDS)


def _guard(connection: Connection) -> None:
    """Roles that an earlier release has granted rights get today's limits and tables, too."""
    with translated(), connection.transaction():
        connection.execute(_TURN)
        connection.execute(_LATER_RIGHTS)
        connection.execute(_GUARD)


def _create(connection: Connection, role: ApplicationRole) -> None:
    """Or set its password. A comment marks it as ours; roles belong to the server, so that names the database."""
    if not role.name.isprintable() or not 0 < len(role.name.encode()) <= NAME_BYTES_MAX:
        raise OperationRefused(f"give a name of up to {NAME_BYTES_MAX} bytes")
    mark = f"rmqcluster: applications of the database {connection.info.dbname}"
    with translated(), connection.transaction():
        connection.execute(_TURN)
        found = connection.execute(_ROLE, (role.name,)).fetchone()
        if found is not None and found.is_me:
            raise OperationRefused("it is the scheduler's own user; choose another name")
        if found is not None and found.mark != mark:
            advice = f"choose another name, or give it the rights with: {Command('task grant')} {shell_word(role.name)}"
            raise OperationRefused(f"it exists, and no scheduler of this database created it; {advice}")
        # Only a hash goes to the server, which may log statements.
        stored = connection.pgconn.encrypt_password(role.password.encode(), role.name.encode(), b"scram-sha-256")
        new = "create role {0} login password {1}; comment on role {0} is {2}"
        statement = sql.SQL(new if found is None else "alter role {0} password {1}")
        try:
            connection.execute(statement.format(sql.Identifier(role.name), stored.decode(), mark))
        except psycopg.errors.InsufficientPrivilege:
            advice = f"give it CREATEROLE, or create a role yourself and type: {Command('task grant')} ROLE"
            raise OperationRefused(f"the scheduler's user may not manage it; {advice}") from None
        _give_rights(connection, role.name)


def _give_rights(connection: Connection, role: str) -> None:
    [tables] = connection.execute(_TABLES)
    if not tables.is_ours:  # PostgreSQL would only warn, and grant nothing
        raise OperationRefused(f"only {tables.owner}, who owns the task tables, can grant rights on them; log in so")
    if not tables.is_extended:
        raise OperationRefused("only schedulers of an earlier release have used this database; update them first")
    given = {"role": role, "database": tables.database, "schema": tables.schema, "owner": tables.owner}
    names = {key: sql.Identifier(name) for key, name in given.items()}
    if not tables.is_guarded:
        connection.execute(sql.SQL(_REFUSE).format(**names))
    connection.execute(_GUARD)
    connection.execute(sql.SQL(_RIGHTS).format(**names))
    connection.execute(_LATER_RIGHTS)
