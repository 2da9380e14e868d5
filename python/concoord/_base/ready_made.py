"""The names of the ready-made classes: the hosted classes that come with ConCoord.

Each has a proxy class for threads and a proxy class for asyncio.
"""

READY_MADE = ("Jobs", "RateLimiter", "Schedule")

JOBS = "concoord.object.jobs.Jobs"


def is_ready_made(definition: object) -> bool:
    """Return whether a class or a method belongs to the ready-made classes."""
    return str(getattr(definition, "__module__", "")).startswith("concoord.object.")
