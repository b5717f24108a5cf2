"""One member's broker: its process, the files on its volume, and the tools and Erlang calls that act on it."""
