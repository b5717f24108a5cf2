"""Notifications: what is worth telling, which member tells it, in which words, and the process that sends it."""
