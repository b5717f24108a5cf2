"""Changes a running cluster: observe it, plan the remaining steps, make one move, and observe again.

`questions.py` observes, `planner.py` plans, `moves.py` chooses the next move, `executor.py` makes it, and `loop.py`
repeats that. Swarm, hosts and the demo each implement the `Platform` of `model.py`, through which a rollout acts.
"""
