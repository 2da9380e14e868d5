"""The proxy of the example `BinaryTree`, created as for any class in Python."""

from concoord import proxy_for
from concoord.object import binarytree

BinaryTree = proxy_for(binarytree.BinaryTree)
