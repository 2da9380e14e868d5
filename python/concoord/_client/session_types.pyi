"""The proxies that a session returns, for type checkers only. Their modules import the session."""

from concoord._client.aio import Proxy as AioProxy
from concoord.aio.jobs import Jobs as AsyncJobs
from concoord.proxy.jobs import Jobs

__all__ = ["AioProxy", "AsyncJobs", "Jobs"]
