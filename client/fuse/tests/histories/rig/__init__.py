"""The real side: a cluster, its store and mounts, and the processes that make the calls."""
