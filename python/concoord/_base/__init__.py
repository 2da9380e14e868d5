"""The lowest layer: what clients, the worker, jobs and tools all share.

These modules describe hosted classes: their methods (`interface`), their attributes and operators
(`facets`), their indexes (`index`), and the decorators that mark methods. Others check arguments,
or know what differs between releases (`rules`, `old_names`).
"""
