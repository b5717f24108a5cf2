"""What every platform needs for the backup service: its destination, its keys and the sealed directory."""
