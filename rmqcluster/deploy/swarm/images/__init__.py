"""Which images the stack runs, what is in them, and what they are built from."""
