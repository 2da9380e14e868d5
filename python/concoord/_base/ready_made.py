"""The hosted classes that come with ConCoord, and have proxies for threads and for asyncio."""

READY_MADE = ("Jobs", "RateLimiter", "Schedule")

JOBS = "concoord.object.jobs.Jobs"
