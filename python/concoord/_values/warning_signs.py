"""Lets a worker skip its work for warnings in the usual call, which has none.

Code adds a text to `signs` if it leaves something that the worker must handle after the running
call: a warning, a stand-in in an argument, or a frozen copy of an attribute. While the set is
empty, the driver asks for no warnings, and the host resets nothing before the next call. The texts
only name the reason.
"""

signs = {"the first call"}
