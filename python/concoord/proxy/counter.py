"""The proxy of a Counter."""

from concoord.proxy import Counter as Counter
