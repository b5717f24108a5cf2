"""Moving in from another broker: its definitions are copied, and its messages forwarded."""
