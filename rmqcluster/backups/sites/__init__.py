"""A second site: what the backup service does in each role of `cluster/core/sites.py`, and what the commands do."""
