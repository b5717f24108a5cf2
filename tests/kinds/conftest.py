"""The rigs are those of the demo's, the Swarm's and the plain hosts' own tests."""
