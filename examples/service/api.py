"""The web API. It has no state of its own, so any number of processes can run it."""

import asyncio
import contextlib
import logging
import math
import os
import secrets
from collections.abc import AsyncIterator
from typing import Annotated
from uuid import UUID

from accounts import ConflictError, Name, Opening, Receipt, Summary, Transfer, UnknownAccountError
from accountsproxy import AsyncAccount
from fastapi import Depends, FastAPI, Header, HTTPException, Query, Request
from fastapi.responses import JSONResponse
from fastapi.security import HTTPAuthorizationCredentials, HTTPBearer
from pydantic import BaseModel

import concoord
from concoord.aio.ratelimiter import RateLimiter
from concoord.exception import ConcoordError, RateLimitedError

CLUSTER = os.environ.get("CLUSTER", "127.0.0.1:14000")
ADMIN_TOKEN = os.environ["ADMIN_TOKEN"]


@contextlib.asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    with contextlib.closing(concoord.Session(CLUSTER, timeout=5)) as app.state.session:
        yield


app = FastAPI(title="Accounts", lifespan=lifespan)


async def shared_session() -> concoord.Session:
    session: concoord.Session = app.state.session
    return session


Session = Annotated[concoord.Session, Depends(shared_session)]


async def existing_account(name: Name, session: Session) -> AsyncAccount:
    account = AsyncAccount(session=session, name=name)
    if not await concoord.exists(account):
        raise UnknownAccountError(f"there is no account {name}")
    return account


Account = Annotated[AsyncAccount, Depends(existing_account)]


@app.get("/accounts/{name}")
async def read_account(account: Account) -> Summary:
    return await account.summary()


async def rate_limit(name: Name, session: Session) -> None:
    limiter = RateLimiter(session=session, name="transfers", rate=100, per=3600, burst=10)
    await limiter.acquire(name, timeout=0)


@app.post("/accounts/{name}/transfers", dependencies=[Depends(rate_limit)])
async def make_transfer(
    account: Account, transfer: Transfer, idempotency_key: Annotated[UUID, Header()]
) -> Receipt:
    return await account.transfer(idempotency_key, transfer)


async def admin(bearer: Annotated[HTTPAuthorizationCredentials, Depends(HTTPBearer())]) -> None:
    if not secrets.compare_digest(bearer.credentials.encode(), ADMIN_TOKEN.encode()):
        raise HTTPException(403, "only for administrators")


@app.put("/accounts/{name}", dependencies=[Depends(admin)])
async def open_account(name: Name, opening: Opening, session: Session) -> Summary:
    return await AsyncAccount(session=session, name=name).open(opening)


class Page(BaseModel):
    accounts: list[Summary]
    next: str | None


@app.get("/accounts", dependencies=[Depends(admin)])
async def list_accounts(
    session: Session, after: str = "", limit: Annotated[int, Query(ge=1, le=500)] = 100
) -> Page:
    names = [name async for name in session.objects(AsyncAccount, after=after, limit=limit)]
    summaries = [AsyncAccount(session=session, name=name).summary() for name in names]
    is_full = len(names) == limit
    return Page(accounts=await asyncio.gather(*summaries), next=names[-1] if is_full else None)


@app.exception_handler(UnknownAccountError)
async def not_found(_: Request, error: UnknownAccountError) -> JSONResponse:
    return JSONResponse({"detail": str(error)}, 404)


@app.exception_handler(ConflictError)
async def conflict(_: Request, error: ConflictError) -> JSONResponse:
    return JSONResponse({"detail": str(error)}, 409)


@app.exception_handler(RateLimitedError)
async def too_many(_: Request, error: RateLimitedError) -> JSONResponse:
    headers = {"Retry-After": str(math.ceil(error.retry_after))}
    return JSONResponse({"detail": "too many transfers"}, 429, headers)


@app.exception_handler(ConcoordError)
async def unavailable(request: Request, error: ConcoordError) -> JSONResponse:
    logging.getLogger(__name__).error("%s failed: %r", request.url.path, error)
    return JSONResponse({"detail": "repeat the request later"}, 503)
