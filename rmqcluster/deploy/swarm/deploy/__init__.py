"""Compares the wanted stack with the running one, guards the change, and makes it."""
