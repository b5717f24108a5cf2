"""Hosts with a real systemd and sshd. Begin with `testbed`."""
