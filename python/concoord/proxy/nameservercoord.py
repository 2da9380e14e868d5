"""The proxy of the example `NameserverCoord`, created as for any class in Python."""

from concoord import proxy_for
from concoord.object import nameservercoord

NameserverCoord = proxy_for(nameservercoord.NameserverCoord)
