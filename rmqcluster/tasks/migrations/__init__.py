"""Alembic's migrations of the task database, with one file in `versions` for each change of the schema."""
