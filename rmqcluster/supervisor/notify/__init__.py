"""Notifications: what is worth reporting, which member reports it, in which words, and the process that sends it."""
