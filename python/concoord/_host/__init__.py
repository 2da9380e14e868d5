"""The Python part of a worker. The driver, in `crates/concoord-driver`, runs the calls.

`host.py` is all that the driver needs of these modules. `worker.py` connects both to a replica, and
`local_objects.py` to a unit test.
"""
