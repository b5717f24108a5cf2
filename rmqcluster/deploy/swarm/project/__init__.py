"""Works out, from `.env` and the stack files, the stack that the operator wants to run."""
