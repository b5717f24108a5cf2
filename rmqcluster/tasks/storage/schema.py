"""The schema of the task database: Alembic's revisions, the side tables, and the triggers that guard them.

The revisions in `MIGRATIONS` create the first eight tables. All later ones are *side tables*, which are just as
necessary. They have no revision, so that schedulers of earlier releases keep working: those refuse a revision that they
do not know, and a new column breaks their prepared `select *`, but they ignore a new table. Side tables are created
after the revisions, and after a restore. An *extension* is a side table that adds columns to an earlier table.

This module needs no database driver, because the host that restores a backup may have none.
"""

from pathlib import Path

MIGRATIONS = Path(__file__).parents[1] / "migrations"
LOCK = 0x726D71  # the number of the advisory lock that is held while the schema or the rights are changed
WAKE = "rmqcluster_tasks"  # the notification channel that tells the leading scheduler of new work
FINISHED = "rmqcluster_finished"  # the notification channel that tells clients which task has ended
STARTING = 0, "submitted"  # the rule and the reason in the first line of every task's history
SIDE_TABLES = (
    *("task_origin", "definition_extension", "worker_extension", "reservation"),
    *("worker_ability", "task_wait", "attempt_log"),
    *("task_unique_key", "task_hold"),
)
CREATE_SIDE_TABLES = """
-- `known`: the cluster had no database before this one, or the operator has restored or accepted it. One that
-- schedulers have led before is not blank. `lost`: it is not known, and the cluster had one.
create table if not exists task_origin (
    one boolean primary key default true check (one),
    created_at timestamptz not null default now(),
    known boolean not null,
    lost boolean not null default false
);
insert into task_origin (known) select exists (select from audit) on conflict do nothing;
create table if not exists definition_extension (
    name text primary key,
    version integer not null,
    content jsonb not null
);
create table if not exists worker_extension (
    id text primary key,
    takes_direct_offers boolean not null,
    functions text[] not null,
    secrets text[] not null,
    draining boolean not null,
    seen_at timestamptz not null
);
create table if not exists reservation (  -- running tasks whose workers have no slot for them yet
    task uuid primary key,
    token text not null
);
create table if not exists worker_ability (  -- holds for the report of the same time, as an extension does
    id text primary key,
    words text[] not null,
    seen_at timestamptz not null
);
create table if not exists task_wait (  -- applications write it
    task uuid primary key,
    attempt integer not null,
    token text not null check (length(token) <= 32),
    awaited uuid[] not null check (cardinality(awaited) between 1 and 10000),
    ends_at timestamptz not null check (ends_at between '2000-01-01Z' and '9999-01-01Z'),
    seen_at timestamptz not null default now(),
    is_ahead boolean not null default false  -- the leader has given the awaited tasks its place in line
);
create table if not exists attempt_log (  -- what a run has written, while or though `attempt` has no row of it
    task uuid not null,
    number integer not null,
    at timestamptz not null default now(),
    worker text not null,
    seconds double precision not null,
    log text not null,
    primary key (task, number)
);
create index if not exists attempt_log_at on attempt_log (at);
create table if not exists task_unique_key (  -- applications write it
    task uuid primary key,
    definition text not null check (length(definition) <= 100),
    key text not null check (octet_length(key) <= 1000),
    is_held boolean not null default true,
    at timestamptz not null default now()
);
create unique index if not exists task_unique_key_held on task_unique_key (definition, key) where is_held;
create index if not exists task_unique_key_at on task_unique_key (at);
create table if not exists task_hold (  -- when a task was due before a restore held it
    task uuid primary key,
    ready_at timestamptz not null
);
"""
# The workers with their extensions. A leader of 0.1.0 updates only `worker`, so an extension counts only if it
# comes from the same report.
WORKERS = "worker left join worker_extension e using (id, seen_at)"
# The definitions with their extensions. A scheduler of 0.1.0 changes only `definition`, so an extension counts
# only if it has the same version.
DEFINITIONS = """(
    select name, version, enabled, next_run, d.content || coalesce(e.content, '{}') as content
    from definition d left join definition_extension e using (name, version)) as definitions"""
# The leader locks `scheduler` first, so whoever locks all tables must use this order to avoid a deadlock.
TABLES = ("scheduler", "definition", "task", "attempt", "history", "audit", "worker", "dead_letter", *SIDE_TABLES)
LANDMARK = "scheduler.database"  # an exchange that exists once the cluster has had a task database
SITE_TRIGGER = "rmqcluster_site_is_closed"  # refuses submissions; see `backups/sites/task_database.py`
OPEN_TO_SUBMISSIONS = f"drop function if exists {SITE_TRIGGER} cascade;"

# Rights on columns cannot limit the values that a role writes, so these triggers do. They apply to roles without
# a right on the whole table, and are created only once `roles` has created the function `task_refuse`.
GUARDS = """
do $$ declare one record; begin
    if to_regproc('task_refuse') is not null and to_regproc('task_has_history') is null then
        -- By its full name, or a temporary table could stand in. The plan is kept while the table grows.
        execute format('create function task_has_history(uuid) returns boolean language plpgsql'
            ' set enable_seqscan = off as %L',
            format('begin return exists (select from %s.history where task = $1); end',
                (select relnamespace::regnamespace from pg_class where oid = 'history'::regclass)));
        execute format('alter function task_has_history owner to %s',
            (select relowner::regrole from pg_class where oid = 'history'::regclass));
    end if;
    -- A trigger's condition runs with the rights of whoever inserts, and default privileges may withhold this one.
    if not has_function_privilege('public', to_regproc('task_has_history'), 'execute') then
        grant execute on function task_has_history to public;
    end if;
    for one in select * from (values
        ('task', 'submits', 'insert', 'insert', $if$ new.priority in ('high', 'normal', 'low')
            and length(new.payload) <= 1048576 and coalesce(octet_length(new.key), 0) <= 1000
            and new.ready_at between '0001-01-02Z' and '9999-12-31Z'
            and coalesce(new.deadline between '0001-01-02Z' and '9999-12-31Z', true) $if$),
        ('task', 'cancels', 'update of cancel_by', 'update',
            $if$ old.finished_at is null and coalesce(length(new.cancel_by), 0) between 1 and 200 $if$),
        ('history', 'submits', 'insert', 'insert',
            $if$ (new.attempt, new.after, new.rule, new.reason) = (0, 'waiting', 0, 'submitted') $if$),
        ('audit', 'cancels', 'insert', 'insert', $if$ new.what = 'cancelled' $if$),
        ('task', 'is_bounded', 'insert', 'insert', $if$ length(new.submitted_by) <= 2000 $if$),
        ('history', 'is_bounded', 'insert', 'insert',
            $if$ length(new.actor) <= 2000 and not task_has_history(new.task) $if$),
        ('audit', 'is_bounded', 'insert', 'insert', $if$ length(new.actor) <= 2000 and length(new.subject) <= 36 $if$)
    ) as guard (relation, name, event, privilege, allowed)
    where to_regproc('task_refuse') is not null
        and not exists (select from pg_trigger where tgrelid = relation::regclass and tgname = name)
    loop
        execute format('create trigger %I before %s on %I for each row'
            ' when (not has_table_privilege(%L::regclass, %L) and not (%s)) execute function task_refuse()',
            one.name, one.event, one.relation, one.relation, one.privilege, one.allowed);
    end loop;
end $$;
"""
# Accepts this database as the cluster's task database, even if it started empty in place of another; see `origin`.
ACCEPT = "update task_origin set known = true, lost = false"


def revisions() -> set[str]:
    """Return the Alembic revisions that this release can run with or migrate from."""
    return {path.name.partition("_")[0] for path in (MIGRATIONS / "versions").glob("[0-9]*.py")}
