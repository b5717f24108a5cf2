"""Backup and restore of definitions and the task database, the same on plain hosts, the demo and Swarm."""
