"""The broker's configuration: reads and checks the operator's files, and generates ours."""
