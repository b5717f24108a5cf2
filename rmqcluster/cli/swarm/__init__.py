"""The commands' work on a stack. Importing these modules needs Docker's SDK."""
