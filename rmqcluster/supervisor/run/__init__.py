"""Where the parts of a member's supervisor meet."""
