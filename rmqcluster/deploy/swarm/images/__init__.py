"""Chooses the images that the stack runs, inspects them, and gathers the files that they are built from."""
