"""The cluster that a command acts on: the demo, a stack on Swarm, or the plain hosts of the settings."""
