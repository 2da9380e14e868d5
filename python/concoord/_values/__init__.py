"""Describes the classes of users' values: their fields, how to take them apart, how to build them.

Each kind of class has one module, its adapter. `adapter.py` is their interface, and `kinds.py`
finds the one for a class. They use pydantic or attrs only if the program has imported it.

The client and the worker both return such values through proxies. So this layer also has
`forwarding.py`, which all kinds of proxies share.
"""
