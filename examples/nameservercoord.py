"""The nodes that serve each subdomain."""

from typing import Any

from concoord import readonly


class NameserverCoord:
    """The nodes of each subdomain, by type."""

    def __init__(self, domain: str = "openreplica.org.") -> None:
        """Start without subdomains of `domain`."""
        self.domain = domain
        self.nodes: dict[str, dict[Any, list[Any]]] = {}

    def addnodetosubdomain(self, subdomain: str, nodetype: object, node: object) -> None:
        """Add a node. Add its subdomain if it does not exist."""
        nodes = self.nodes.setdefault(subdomain, {}).setdefault(nodetype, [])
        if node not in nodes:
            self.nodes[subdomain][nodetype] = [*nodes, node]

    def delnodefromsubdomain(self, subdomain: str, nodetype: object, node: object) -> None:
        """Remove a node; raise KeyError or ValueError if it does not exist."""
        self.nodes[subdomain][nodetype].remove(node)

    def updatesubdomain(self, subdomain: str, nodes: dict[Any, list[Any]]) -> None:
        """Replace all nodes of a subdomain."""
        self.nodes[subdomain] = nodes

    def delsubdomain(self, subdomain: str) -> None:
        """Remove a subdomain; raise KeyError if it does not exist."""
        del self.nodes[subdomain]

    @readonly
    def getnodes(self, subdomain: str) -> dict[Any, list[Any]]:
        """Return the nodes of a subdomain, a list for each type."""
        return self.nodes[subdomain]

    @readonly
    def getsubdomains(self) -> list[str]:
        """Return the names of the subdomains."""
        return list(self.nodes)

    @readonly
    def getdomains(self) -> list[str]:
        """Return the full names of the subdomains."""
        return [f"{subdomain}.{self.domain}" for subdomain in self.nodes]

    def __str__(self) -> str:
        """Return all subdomains with their nodes."""
        return str(self.nodes)
