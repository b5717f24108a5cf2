"""Deploys the stack to Docker Swarm, and manages it from outside. This is the code behind the make targets."""
