"""Moves a member's data to another directory or host, for Swarm and plain hosts alike.

`mirror` copies it. `handover` is the program that runs on both hosts, `copies` tells which of them has the valid data,
and `transfer` is how a platform runs the program.
"""
