"""The proxy of a Condition."""

from concoord.proxy import Condition as Condition
