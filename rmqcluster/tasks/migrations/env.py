"""Alembic's entry point, which runs the migrations on the connection that `storage.database.migrate` has opened."""

from alembic import context

context.configure(connection=context.config.attributes["connection"])
with context.begin_transaction():
    context.run_migrations()
