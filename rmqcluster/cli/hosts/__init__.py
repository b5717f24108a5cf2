"""The commands for hosts that `up` deploys over ssh."""
