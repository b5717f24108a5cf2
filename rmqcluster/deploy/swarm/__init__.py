"""Deploys the stack to Docker Swarm and manages it from outside: the code behind the make targets."""
