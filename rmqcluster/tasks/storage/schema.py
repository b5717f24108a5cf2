"""What is known of the task database's schema without a driver: the host that restores a backup may have none."""

from pathlib import Path

from rmqcluster.tasks.storage.compatibility import SIDE_TABLES

MIGRATIONS = Path(__file__).parents[1] / "migrations"
LOCK = 0x726D71  # of PostgreSQL's advisory locks
WAKE, FINISHED = "rmqcluster_tasks", "rmqcluster_finished"  # channels: work for the leader; a task has ended
STARTING = 0, "submitted"  # rule and reason of the first line of a history
# The leader locks `scheduler` first, so whoever locks them all does too.
TABLES = ("scheduler", "definition", "task", "attempt", "history", "audit", "worker", "dead_letter", *SIDE_TABLES)
LANDMARK = "scheduler.database"  # an exchange that exists once the cluster has had a task database

# Rights on columns do not limit values. These triggers do, for roles that have no right on the whole table, once
# `roles.grant` has created their function.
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
ACCEPT = "update task_origin set known = true, lost = false"


def revisions() -> set[str]:
    """Those that this version can run with, or migrate from."""
    return {path.name.partition("_")[0] for path in (MIGRATIONS / "versions").glob("[0-9]*.py")}
