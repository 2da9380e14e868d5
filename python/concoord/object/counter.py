"""A counter."""

from concoord.object import Counter as Counter
