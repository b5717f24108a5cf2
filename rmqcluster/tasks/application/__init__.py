"""A user's project as the workers get it: its files, modules, requirements and variables."""
