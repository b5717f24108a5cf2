"""The commands that act on queued messages: `messages` and `purge`."""
