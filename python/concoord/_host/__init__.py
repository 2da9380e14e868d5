"""The Python part of a worker. The driver, in `crates/concoord-driver`, runs the calls.

The driver uses these modules only through `host.py`. `worker.py` connects the driver to a replica,
and `local_objects.py` connects it to a unit test.
"""
