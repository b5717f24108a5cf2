"""Prepares a user's project for the workers: its files, modules, requirements and environment variables."""
