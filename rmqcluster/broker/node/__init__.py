"""One member's broker: its process, its volume and its local tools."""
