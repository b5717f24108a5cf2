"""Changes a running cluster: observe it, plan the remaining steps, make one move, and observe again.

`questions.py` observes, `planner.py` plans, `moves.py` chooses the next move, and `loop.py` makes it. Docker Swarm and
the demo each implement the `Platform` of `model.py`, through which a rollout acts.
"""
