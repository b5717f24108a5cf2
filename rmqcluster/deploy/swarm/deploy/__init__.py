"""Compares the wanted stack with the running one, refuses unsafe changes, and applies the others."""
