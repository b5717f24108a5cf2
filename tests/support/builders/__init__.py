"""Observations, reports and settings for tests that need no server."""
