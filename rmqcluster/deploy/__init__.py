"""Creates and changes a cluster, as a stack on Docker Swarm or as a demo on this machine.

`rollout` plans a change and drives it step by step, `swarm` and `demo` carry the steps out, and `pki` is the local
certificate authority.
"""
