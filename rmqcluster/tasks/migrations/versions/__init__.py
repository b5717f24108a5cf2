"""The numbered revisions of the schema. One that has been released must never change."""
