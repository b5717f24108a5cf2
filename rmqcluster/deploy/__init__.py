"""Creates and changes a cluster: a stack on Docker Swarm, hosts over ssh, or a demo on this machine.

`rollout` plans a change and drives it step by step, and `swarm`, `hosts` and `demo` carry the steps out. `relocation`
moves a member's data, `pki` is the local certificate authority, and `remote` sends requests to other hosts.
`releases` refuses a cluster that is too old to be changed.
"""
