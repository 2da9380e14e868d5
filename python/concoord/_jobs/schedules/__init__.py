"""What the proxies of a schedule share: its rules, and their calls."""

from concoord._base.old_names import add_old_names

add_old_names(__name__)
