"""The proxy of the example `Bank`, created as for any class in Python."""

from concoord import proxy_for
from concoord.object import bank

Bank = proxy_for(bank.Bank)
