"""The task database in PostgreSQL: its schema, its roles, and the statements that clients and schedulers run."""
