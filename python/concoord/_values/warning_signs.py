"""Notes what may cause a warning in the running call. Without any, a worker skips that work."""

signs = {"the first call"}
