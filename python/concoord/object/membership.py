"""A list of members."""

from concoord.object import Membership as Membership
