"""Does the work of the commands that read or change a running cluster. Parsing and printing are in `cli`."""
