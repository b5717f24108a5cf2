"""Chooses and reaches the *target*: the cluster that a command acts on.

A target is the demo, a stack on Docker Swarm, or the plain hosts that the settings name.
"""
