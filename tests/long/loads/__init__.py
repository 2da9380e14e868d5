"""Clients that put a cluster under load, and check for lost and repeated effects."""
