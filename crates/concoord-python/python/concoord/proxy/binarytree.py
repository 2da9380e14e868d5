"""The proxy of the example `BinaryTree`, created as for any class in Python."""

from concoord import proxy_for
from concoord._client.example_proxies import with_truth
from concoord.object import binarytree

BinaryTree = proxy_for(binarytree.BinaryTree)
with_truth(BinaryTree)
