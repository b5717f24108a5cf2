"""Dumps and loads the task database with PostgreSQL's own programs: pg_dump, and psql in a single transaction."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import chain

from rmqcluster.backups.model.blob import Sink
from rmqcluster.base.process.streams import Piped
from rmqcluster.errors import CommandFailed
from rmqcluster.tasks.storage.compatibility import BEFORE_RESTORE
from rmqcluster.tasks.storage.holds import HOLD
from rmqcluster.tasks.storage.schema import ACCEPT, CREATE_SIDE_TABLES, GUARDS, LOCK, OPEN_TO_SUBMISSIONS, TABLES

# Large objects are left out (-B), because their part of a dump would commit the transaction. Owners and
# privileges are left out, because the server on which the dump is restored may have other roles.
_DUMP = ("--clean", "--if-exists", "--no-owner", "--no-privileges", "--no-tablespaces", "--no-subscriptions", "-B")
_PSQL = ("--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "-v", "ON_ERROR_STOP=1", "-v", "VERBOSITY=terse")
# The ends of the output of a complete dump, and of a complete load.
_COMPLETE = b"-- PostgreSQL database dump complete"
_COMMITTED = b"rmqcluster has committed"
_TAIL_BYTES = 1024
_OURS = ", ".join(f"'{name}'" for name in TABLES)  # the names of rmqcluster's tables, as SQL literals

# Prints a line "name|value" for each field of `DatabaseFacts` that applies.
_FACTS = rf"""
set lock_timeout = '60s';
select 'postgres', current_setting('server_version_num')::int / 10000;
select 'other_tables', count(*) from pg_tables
    where schemaname not in ('pg_catalog', 'information_schema') and tablename not in ({_OURS}, 'alembic_version');
select to_regclass('task') is not null as has_tasks, to_regclass('task_origin') is not null as has_origin \gset
\if :has_tasks
select 'schema', version_num from alembic_version;
select 'tasks', count(*) from task;
select 'definitions', count(*) from definition where name <> 'hello' or version > 1;
select 'dead_letters', count(*) from dead_letter;
\endif
\if :has_origin
select 'known', known::int from task_origin;
\endif
"""  # noqa: S608 - made of constants

# Begins the transaction, and locks our tables. psql's --single-transaction would be unsafe: it commits when its
# input ends, even if that is because the sender was killed. The locks are tried repeatedly, each time too briefly
# for this transaction to be chosen as the victim of a deadlock.
_BEGIN = f"""
begin;
set client_min_messages = error;
set lock_timeout = '60s';
select pg_advisory_xact_lock({LOCK});
set lock_timeout = '300ms';
do $$ declare one text; begin
    for attempt in 1..200 loop
        begin
            foreach one in array array[{_OURS}] loop
                if to_regclass(one) is not null then execute format('lock table %I', one); end if;
            end loop;
            return;
        exception when lock_not_available or deadlock_detected then null;
        end;
    end loop;
    raise 'the tables have been in use for a minute: is a backup running?';
end $$;
"""
# Fails if the database has got tasks, definitions of tasks or dead letters since the plan found it empty.
_STILL_EMPTY = """
do $$ begin
    if to_regclass('task') is not null then
        if exists (select from task) or exists (select from definition where name <> 'hello' or version > 1)
                or exists (select from dead_letter) then
            raise 'it was empty when the plan was made, and is in use now';
        end if;
    end if;
end $$;
"""
# The dump has no privileges, and dropping a table removes those on it. So this server's grants are saved before
# the load, and granted again after it.
_SAVE_GRANTS = """
create temporary table kept_grants on commit drop as
select c.oid as relation, format('grant %s %s on %I.%I to %s %s', privilege_type, '(' || quote_ident(attname) || ')',
        nspname, relname, case grantee when 0 then 'public' else grantee::regrole::text end,
        case when is_grantable then 'with grant option' end) as statement
from pg_class c join pg_namespace n on n.oid = relnamespace,
    lateral (select null::name as attname, relacl as rights union all
        select attname, attacl from pg_attribute where attrelid = c.oid and not attisdropped) as part,
    aclexplode(rights)
where nspname not in ('pg_catalog', 'information_schema');
"""
_GRANT_AGAIN = """
do $$ declare one text; begin
    for one in select statement from pg_temp.kept_grants where relation not in (select oid from pg_class) loop
        begin
            execute one;
        exception when undefined_table or undefined_column or invalid_schema_name then null;
        end;
    end loop;
end $$;
"""
# Puts the tasks that were dispatched or running back to waiting, since no present worker has them, and holds those
# that may run only once. The new epoch deposes the leading scheduler, which then reads everything again.
_RESUME = f"""
reset all;
set client_min_messages = error;
insert into history (task, attempt, before, after, rule, reason, actor)
    select id, attempt, state, 'waiting', 0, 'a backup was restored', 'restore' from task
    where state in ('dispatched', 'running') order by number;
update task set state = 'waiting', token = '', worker = '', account = '' where state in ('dispatched', 'running');
update scheduler set leader = '', epoch = epoch + 1, until = '-infinity';
delete from worker;
insert into audit (actor, what, subject) values ('restore', 'restored', 'the backup of %s');
{CREATE_SIDE_TABLES}
delete from worker_extension;
{HOLD}
{ACCEPT};
"""  # noqa: S608 - made of constants
_COMMIT = f"\ncommit;\nselect '{_COMMITTED.decode()}';\n"


@dataclass(frozen=True, slots=True)
class DatabaseFacts:
    """What the task database holds. The numbers other than `postgres` and `known` are counts."""

    postgres: int  # major version
    schema: str = ""  # the schema's revision; "" if the task tables do not exist
    tasks: int = 0
    definitions: int = 0  # of tasks, not counting the sample that every new database has
    dead_letters: int = 0
    other_tables: int = 0  # tables that are not rmqcluster's
    # 1 if this is the cluster's first database, or the operator has restored or accepted it (see the table
    # `task_origin`).
    known: int = 0

    @property
    def is_empty(self) -> bool:
        return not (self.tasks or self.definitions or self.dead_letters or self.other_tables)


@dataclass(frozen=True, slots=True)
class TaskDatabase:
    """Access to the task database through PostgreSQL's programs. Every method may raise CommandFailed.

    `tool(name, *arguments)` returns such a program, set up to log in to the database.
    """

    tool: Callable[..., Piped]

    def facts(self) -> DatabaseFacts:
        lines = self.tool("psql", *_PSQL).output(_FACTS.encode()).decode("utf-8", "replace").splitlines()
        values = dict(line.partition("|")[::2] for line in lines)
        schema = values.pop("schema", "")
        try:
            return DatabaseFacts(schema=schema, **{name: int(value) for name, value in values.items()})
        except (TypeError, ValueError) as error:
            raise CommandFailed(f"psql gave no usable answer about the task database: {error}") from error

    def dump(self, sink: Sink) -> None:
        """Pass an SQL dump to `sink`, chunk by chunk. It is a consistent snapshot, even while schedulers keep
        working.
        """
        if _COMPLETE not in _run(self.tool("pg_dump", *_DUMP, "--lock-wait-timeout=60s"), (), sink):
            raise CommandFailed("the output of pg_dump broke off before its end")

    def load(self, dump: Iterable[bytes], *, has_tasks: bool, taken: str, overwrite: bool) -> None:
        """Load a dump into the database in one transaction, so that a failure changes nothing.

        `has_tasks` says whether the dump has the task tables. `taken` is the backup's time as text, for the audit log.
        Without `overwrite`, the load fails if the database has a task, a dead letter, or any definition but the sample.
        """
        prologue = _BEGIN + ("" if overwrite else _STILL_EMPTY) + _SAVE_GRANTS
        prologue += OPEN_TO_SUBMISSIONS + BEFORE_RESTORE if has_tasks else ""
        epilogue = (_RESUME % taken + GUARDS if has_tasks else "") + _GRANT_AGAIN + _COMMIT
        script = chain([prologue.encode()], dump, [epilogue.encode()])
        if _COMMITTED not in _run(self.tool("psql", *_PSQL), script, lambda _: None):
            raise CommandFailed("psql ended without confirming its commit")


def _run(program: Piped, feed: Iterable[bytes], sink: Sink) -> bytes:
    """Run the program, and return the end of its output.

    Callers check that end, because the exit code of a program in a container proves little.
    """
    tail = b""

    def pass_on(chunk: bytes) -> None:
        nonlocal tail
        tail = (tail + chunk[-_TAIL_BYTES:])[-_TAIL_BYTES:]
        sink(chunk)

    program.run(feed, pass_on)
    return tail
