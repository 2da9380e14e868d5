"""The classes that a session returns, for type checkers only.

The types of the API refer to each other: `Session.jobs` returns a `Jobs`, whose `session` is a
`Session`. This stub is the only place where the client names a higher layer. No program imports it.
"""

from concoord._client.aio import Proxy as AioProxy
from concoord.aio.jobs import Jobs as AsyncJobs
from concoord.proxy.jobs import Jobs

__all__ = ["AioProxy", "AsyncJobs", "Jobs"]
