"""Every decision of a supervisor: numbered rules, each with its conditions, actions and reason. Pure."""
