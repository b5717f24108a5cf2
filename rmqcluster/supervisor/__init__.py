"""The process that runs beside each broker: its loop, its HTTP interface and its notifications."""
