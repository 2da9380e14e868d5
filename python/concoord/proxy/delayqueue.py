"""The proxy of a DelayQueue."""

from concoord.proxy import DelayQueue as DelayQueue
