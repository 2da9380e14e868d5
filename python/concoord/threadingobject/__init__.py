"""Locks and queues for your own replicated classes, with the names of the first ConCoord.

An object stores them as attributes. Its methods pass on their parameter `_concoord_command`:

>>> class Door:
...     def __init__(self):
...         self.lock = DLock()
...     def enter(self, _concoord_command):
...         self.lock.acquire(_concoord_command)
...     def leave(self, _concoord_command):
...         self.lock.release(_concoord_command)

If a call has to wait, its method ends there with an exception, and the remaining statements do not
run. So waiting must be the last step of a method. The caller's call returns when another call wakes
it. When a session ends, the cluster releases its locks.
"""
