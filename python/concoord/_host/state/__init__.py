"""Saves, loads, restores and shows the state of an object."""
