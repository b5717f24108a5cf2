"""What is known of a cluster, what is decided from that, and how the members share it through Redis."""
