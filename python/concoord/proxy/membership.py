"""The proxy of a Membership."""

from concoord.proxy import Membership as Membership
