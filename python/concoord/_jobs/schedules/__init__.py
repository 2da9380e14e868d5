"""What the proxies of a `Schedule` share: the rules of due times, and the calls to the cluster."""

from concoord._base.old_names import add_old_names

add_old_names(__name__)
