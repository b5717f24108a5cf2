"""The HTTP interface of a supervisor."""
