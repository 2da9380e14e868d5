"""Moves stored objects to new code."""
