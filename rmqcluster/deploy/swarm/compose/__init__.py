"""Reads stack files, such as `compose.yml`, as Docker does, and brings them into one normal form."""
