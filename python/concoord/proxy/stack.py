"""The proxy of the example `Stack`, created as for any class in Python."""

from concoord import proxy_for
from concoord.object import stack

Stack = proxy_for(stack.Stack)
