"""A condition variable."""

from concoord.object import Condition as Condition
