"""Changes a running cluster: observe, plan, apply one step, observe again. Swarm and the demo are its platforms."""
