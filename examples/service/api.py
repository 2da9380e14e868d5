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
from concoord.exception import (
    CallTimeoutError,
    RateLimitedError,
    SessionExpiredError,
    UnreachableError,
)

CLUSTER = os.environ.get("CLUSTER", "127.0.0.1:14000")
API_TOKEN = os.environ["API_TOKEN"]


@contextlib.asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    with contextlib.closing(concoord.Session(CLUSTER, timeout=5)) as app.state.session:
        yield


async def authorize(bearer: Annotated[HTTPAuthorizationCredentials, Depends(HTTPBearer())]) -> None:
    if not secrets.compare_digest(bearer.credentials.encode(), API_TOKEN.encode()):
        raise HTTPException(401, "the token is wrong", {"WWW-Authenticate": "Bearer"})


app = FastAPI(title="Accounts", lifespan=lifespan, dependencies=[Depends(authorize)])


async def shared_session() -> concoord.Session:
    session: concoord.Session = app.state.session
    return session


Session = Annotated[concoord.Session, Depends(shared_session)]


async def named_account(name: Name, session: Session) -> AsyncAccount:
    return AsyncAccount(session=session, name=name)


Account = Annotated[AsyncAccount, Depends(named_account)]


@app.put("/accounts/{name}")
async def open_account(account: Account, opening: Opening) -> Summary:
    return await account.open(opening)


@app.get("/accounts/{name}")
async def read_account(account: Account) -> Summary:
    return await account.summary()


@app.post("/accounts/{name}/transfers")
async def make_transfer(
    name: Name, account: Account, transfer: Transfer, idempotency_key: Annotated[UUID, Header()]
) -> Receipt:
    if receipt := await account.check(idempotency_key, transfer):
        return receipt
    limiter = RateLimiter(session=account.session, name="transfers", rate=100, per=3600, burst=10)
    await limiter.acquire(name, timeout=0)
    return await account.transfer(idempotency_key, transfer)


class Page(BaseModel):
    accounts: list[Summary]
    next: str | None


async def summary_if_open(name: str, session: Session) -> Summary | None:
    try:
        return await AsyncAccount(session=session, name=name).summary()
    except UnknownAccountError:
        return None


@app.get("/accounts")
async def list_accounts(
    session: Session, after: str = "", limit: Annotated[int, Query(ge=1, le=500)] = 100
) -> Page:
    names = [name async for name in session.objects(AsyncAccount, after=after, limit=limit)]
    summaries = await asyncio.gather(*(summary_if_open(name, session) for name in names))
    accounts = [summary for summary in summaries if summary]
    return Page(accounts=accounts, next=names[-1] if len(names) == limit else None)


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


@app.exception_handler(UnreachableError)
@app.exception_handler(CallTimeoutError)
@app.exception_handler(SessionExpiredError)
async def unavailable(request: Request, error: Exception) -> JSONResponse:
    logging.getLogger(__name__).error("%s failed: %r", request.url.path, error)
    return JSONResponse({"detail": "repeat the request later"}, 503)
