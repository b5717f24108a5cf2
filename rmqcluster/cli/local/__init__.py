"""The commands' work on a cluster that this process can reach: on plain hosts, and what the demo shares with them."""
