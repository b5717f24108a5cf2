"""The helpers that tests of several directories share."""
