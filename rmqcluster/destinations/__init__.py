"""The places where restore points can be kept. They store named objects, and know nothing of their content."""
