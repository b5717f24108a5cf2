"""The supervisor's loop, and the threads that do its slow work.

Each tick observes the cluster, lets the pure rules in `cluster/rules` decide, and carries out their actions. Start with
`supervisor.py`, which runs the loop, and `agent.py`, which is one tick.
"""
