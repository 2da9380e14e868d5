"""Imports the hosted classes, and describes them."""
