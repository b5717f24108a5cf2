"""The task database through PostgreSQL's own programs: pg_dump, and psql in one transaction."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import chain

from rmqcluster.errors import CommandFailed
from rmqcluster.operate.backup.archive import Sink
from rmqcluster.operate.backup.streams import Piped
from rmqcluster.tasks.storage.compatibility import BEFORE_RESTORE
from rmqcluster.tasks.storage.schema import ACCEPT, CREATE_SIDE_TABLES, GUARDS, LOCK, TABLES

# Large objects are left out because their part of a dump commits. Roles may differ where it is restored.
_DUMP = ("--clean", "--if-exists", "--no-owner", "--no-privileges", "--no-tablespaces", "--no-subscriptions", "-B")
_PSQL = ("--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "-v", "ON_ERROR_STOP=1", "-v", "VERBOSITY=terse")
_COMPLETE, _COMMITTED = b"-- PostgreSQL database dump complete", b"rmqcluster has committed"
_TAIL_BYTES = 1024
_OURS = ", ".join(f"'{name}'" for name in TABLES)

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

# Not psql's --single-transaction: that commits when its input ends, also when it ends because the sender was killed.
# The locks are tried again and again, for less than it takes to be chosen as the victim of a deadlock.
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
_STILL_EMPTY = """
do $$ begin
    if to_regclass('task') is not null then
        if exists (select from task) or exists (select from definition where name <> 'hello' or version > 1) then
            raise 'it was empty when the plan was made, and is in use now';
        end if;
    end if;
end $$;
"""
# A dump has no rights, and dropping a table ends those on it. So the ones that this server has are carried over.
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
# No worker of today has these attempts. The new epoch deposes the leader, which then reads everything again.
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
{ACCEPT};
"""  # noqa: S608 - made of constants
_COMMIT = f"\ncommit;\nselect '{_COMMITTED.decode()}';\n"


@dataclass(frozen=True, slots=True)
class DatabaseFacts:
    postgres: int  # major version
    schema: str = ""  # "" without the tables of tasks
    tasks: int = 0
    definitions: int = 0  # beside the one that every database begins with
    dead_letters: int = 0
    other_tables: int = 0
    known: int = 0  # see the table `task_origin`

    @property
    def is_empty(self) -> bool:
        return not (self.tasks or self.definitions or self.dead_letters or self.other_tables)


@dataclass(frozen=True, slots=True)
class TaskDatabase:
    """`tool` is one of PostgreSQL's programs with arguments, logged in. Every method raises CommandFailed."""

    tool: Callable[..., Piped]

    def facts(self) -> DatabaseFacts:
        lines = self.tool("psql", *_PSQL).output(_FACTS.encode()).decode("utf-8", "replace").splitlines()
        found = dict(line.partition("|")[::2] for line in lines)
        schema = found.pop("schema", "")
        try:
            return DatabaseFacts(schema=schema, **{name: int(value) for name, value in found.items()})
        except (TypeError, ValueError) as error:
            raise CommandFailed(f"psql gave no usable answer about the task database: {error}") from error

    def dump(self, sink: Sink) -> None:
        """One consistent snapshot, while schedulers go on."""
        if _COMPLETE not in _run(self.tool("pg_dump", *_DUMP, "--lock-wait-timeout=60s"), (), sink):
            raise CommandFailed("the output of pg_dump broke off before its end")

    def load(self, dump: Iterable[bytes], *, has_tasks: bool, taken: str, overwrite: bool) -> None:
        """All of it or nothing. `taken` is the backup's time, formatted by the caller."""
        before = _BEGIN + ("" if overwrite else _STILL_EMPTY) + _SAVE_GRANTS + (BEFORE_RESTORE if has_tasks else "")
        after = (_RESUME % taken + GUARDS if has_tasks else "") + _GRANT_AGAIN + _COMMIT
        script = chain([before.encode()], dump, [after.encode()])
        if _COMMITTED not in _run(self.tool("psql", *_PSQL), script, lambda _: None):
            raise CommandFailed("psql ended without confirming its commit")


def _run(program: Piped, feed: Iterable[bytes], sink: Sink) -> bytes:
    """The end of its output. An exit code alone proves little of a program in a container."""
    tail = b""

    def pass_on(chunk: bytes) -> None:
        nonlocal tail
        tail = (tail + chunk[-_TAIL_BYTES:])[-_TAIL_BYTES:]
        sink(chunk)

    program.run(feed, pass_on)
    return tail
