"""The lowest layer: what clients, the worker, jobs and tools all share.

These modules describe hosted classes (`interface`, `facets`, `index` and the marks), check
arguments, and know what differs between releases (`rules`, `compat`, `old_names`).
"""
