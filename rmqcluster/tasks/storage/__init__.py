"""The task database: its schema, roles and statements."""
