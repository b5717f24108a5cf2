"""Reads stack files as Docker does, into one normal form."""
