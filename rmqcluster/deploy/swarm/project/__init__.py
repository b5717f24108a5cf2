"""From `.env` and the stack files to the stack that is wanted."""
