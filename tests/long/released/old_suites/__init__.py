"""Runs the tests of an earlier release against this build."""
