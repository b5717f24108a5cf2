"""The command line. It parses options, calls the other packages to do the work, and prints the results.

`jobs.py` lists all commands, `session.py` gives a command its cluster, and `runner.py` confirms changes.
"""
