"""Rolling update from 0.18.2: that release runs these programs by their old names, also in our images."""
