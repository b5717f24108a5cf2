"""Compares a definitions file with the running cluster, and applies it without a restart."""
