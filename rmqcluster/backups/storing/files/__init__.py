"""The backup file, its encryption, and a directory of such files."""
