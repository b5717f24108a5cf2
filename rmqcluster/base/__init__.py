"""What every other package builds on: settings, processes, files, retries and text."""
