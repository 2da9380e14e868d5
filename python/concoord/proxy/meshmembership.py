"""The proxy of the example `MeshMembership`, created as for any class in Python."""

from concoord import proxy_for
from concoord.object import meshmembership

MeshMembership = proxy_for(meshmembership.MeshMembership)
