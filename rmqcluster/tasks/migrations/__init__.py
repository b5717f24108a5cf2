"""Alembic's migrations of the task database, with one file in `versions` for each revision of the schema.

The side tables have no revision; `storage.schema` defines them.
"""
