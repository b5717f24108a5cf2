"""The two forms in which a backup is stored: a file, or a restore point in a repository."""
