"""Restore points, and the encrypted repository that keeps them. `repository.py` is the entry point."""
