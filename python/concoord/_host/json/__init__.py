"""Converts JSON arguments to the annotated types, and describes these as JSON schemas."""
