"""Deploys a cluster to plain hosts over ssh.

`bootstrap`, `agent`, `systemd`, and `machine` with its parts run on a host, as root. They only observe and act. The
other modules run on the operator's machine, and make all decisions. Both sides are always of the same release.
"""
