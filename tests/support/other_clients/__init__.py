"""Applications in other people's libraries, with their default settings, and the rig that runs them side by side."""
