"""Chooses a backup, plans its restore, and carries that out or rehearses it."""
