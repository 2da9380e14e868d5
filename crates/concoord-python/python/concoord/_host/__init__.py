"""The worker: what runs in the process that hosts Python classes for a replica."""
