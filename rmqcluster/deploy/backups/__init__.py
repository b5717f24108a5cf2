"""What every platform needs for the backup service: its keys and the sealed directory."""
