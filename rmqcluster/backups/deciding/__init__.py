"""Decides which backups may be written, which are kept, and which one undoes a loss. Pure."""
