"""Commands that show and diagnose a cluster, and change nothing."""
