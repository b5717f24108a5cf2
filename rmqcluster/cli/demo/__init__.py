"""The commands' work on the demo."""
