"""The status page of a supervisor."""
