"""Creates the first tables of the task database: definitions, tasks, their history, workers, and the audit trail."""

from alembic import op

from rmqcluster.tasks.migrations.first_tables import CREATE_FIRST_TABLES

revision = "0001"
down_revision = None


def upgrade() -> None:
    op.execute(CREATE_FIRST_TABLES)
