"""The web API. It has no state of its own, so any number of processes can run it."""

import asyncio
import contextlib
import hashlib
import json
import logging
import math
import os
import secrets
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from typing import Annotated
from uuid import uuid4

from fastapi import Body, Depends, FastAPI, Header, HTTPException, Path, Request
from fastapi.responses import JSONResponse, StreamingResponse
from fastapi.security import HTTPAuthorizationCredentials, HTTPBearer
from pydantic import BaseModel, Field, StringConstraints
from tickets import Message, Offer, Order, SeatError, Ticket, User
from ticketsproxy import AsyncLogin, AsyncShow, AsyncUser

import concoord
from concoord import aio, exception
from concoord.aio.ratelimiter import RateLimiter

CLUSTER = os.environ.get("CLUSTER", "127.0.0.1:14000")
ADMIN_TOKEN = os.environ["ADMIN_TOKEN"]
PAGE_SIZE = 20


@contextlib.asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    with aio.open(CLUSTER, timeout=5) as app.state.session:
        yield


app = FastAPI(title="Tickets", lifespan=lifespan)


async def shared_session() -> aio.Session:
    session: aio.Session = app.state.session
    return session


Session = Annotated[aio.Session, Depends(shared_session)]
Bearer = Annotated[HTTPAuthorizationCredentials, Depends(HTTPBearer())]
Name = Annotated[str, Path(pattern=r"^[a-z0-9-]{1,64}$")]
Number = Annotated[int, Field(ge=0, lt=2**63)]

# Users


class Credentials(BaseModel):
    email: Annotated[str, StringConstraints(pattern=r"^\S+@\S+$", max_length=200, to_lower=True)]
    password: str = Field(min_length=8, max_length=200)

    async def digest(self, salt: bytes) -> bytes:
        password = self.password.encode()
        return await asyncio.to_thread(hashlib.scrypt, password, salt=salt, n=2**14, r=8, p=5)


def login_of(token: str, session: aio.Session) -> AsyncLogin:
    return AsyncLogin(session=session, name=hashlib.sha256(token.encode()).hexdigest())


async def current_user(bearer: Bearer, session: Session) -> str:
    with contextlib.suppress(exception.NoSuchObjectError):
        if user := await login_of(bearer.credentials, session).user():
            return user
    raise HTTPException(401, "log in first", {"WWW-Authenticate": "Bearer"})


async def admin(bearer: Bearer) -> None:
    if not secrets.compare_digest(bearer.credentials.encode(), ADMIN_TOKEN.encode()):
        raise HTTPException(401, "the token is wrong", {"WWW-Authenticate": "Bearer"})


Me = Annotated[str, Depends(current_user)]


@app.post("/users", status_code=204)
async def register(given: Credentials, session: Session) -> None:
    user, salt = AsyncUser(session=session, name=uuid4().hex), secrets.token_bytes(16)
    try:
        await concoord.create(user, given.email, salt, await given.digest(salt))
    except exception.DuplicateError:
        raise HTTPException(409, "the address is taken") from None


@app.post("/logins")
async def log_in(given: Credentials, session: Session) -> str:
    limiter = RateLimiter(session=session, name="logins", rate=20, per="1h", burst=5)
    async for user in session.find(User.by_email, given.email, call="password"):
        await limiter.acquire(user.name, timeout=0)
        salt, digest = user.result
        if secrets.compare_digest(await given.digest(salt), digest):
            token = secrets.token_urlsafe()
            await concoord.create(login_of(token, session), user.name)
            return token
    raise HTTPException(401, "the address or the password is wrong")


@app.delete("/me", status_code=204)
async def leave(me: Me, session: Session) -> None:
    await concoord.remove(AsyncUser(session=session, name=me))


# Shows


async def named_show(name: Name, session: Session) -> AsyncShow:
    return AsyncShow(session=session, name=name)


Show = Annotated[AsyncShow, Depends(named_show)]


@app.put("/shows/{name}", status_code=204, dependencies=[Depends(admin)])
async def announce(show: Show, offer: Offer) -> None:
    if not await concoord.create(show, offer):
        raise HTTPException(409, "the show exists")


@app.get("/shows/{name}/taken")
async def taken_seats(show: Show, start: Number = 1) -> list[int]:
    return await show.taken(start)


@app.put("/shows/{name}/seats/{seat}/hold", status_code=204)
async def hold(show: Show, seat: Number, me: Me) -> None:
    await show.hold(seat, me)


@app.put("/shows/{name}/seats/{seat}/order")
async def buy(show: Show, seat: Number, me: Me) -> Ticket:
    return await show.buy(seat, me)


@app.post("/shows/{name}/chat", status_code=204)
async def say(show: Show, text: Annotated[str, Body(embed=True, max_length=1000)], me: Me) -> None:
    await show.say(me, text)


@app.get("/shows/{name}/chat")
async def chat(show: Show, before: Number | None = None) -> list[Message]:
    return await show.chat(before)


@app.get("/shows/{name}/live")
async def live(
    show: Show, last_event_id: Annotated[Number | None, Header()] = None
) -> StreamingResponse:
    if not await concoord.exists(show):
        raise HTTPException(404, "there is no such show")

    async def stream() -> AsyncIterator[str]:
        try:
            events = await concoord.events(show, after=last_event_id)
            yield f"id: {events.position}\n\n"
            async for event in events:
                yield f"id: {event.position}\ndata: {json.dumps(event.value)}\n\n"
        except exception.EventsLostError:
            yield "event: lost\ndata: reload\n\n"

    return StreamingResponse(stream(), media_type="text/event-stream")


# Orders


class Page(BaseModel):
    tickets: list[Ticket]
    next: str | None


async def page_of(search: concoord.Rows) -> Page:
    try:
        rows = [row async for row in search]
    except ValueError:
        raise HTTPException(422, "the cursor is invalid") from None
    cursor = rows[-1].cursor if len(rows) == PAGE_SIZE else None
    return Page(tickets=[row.result for row in rows], next=cursor)


@app.get("/me/orders")
async def my_orders(me: Me, session: Session, after: str | None = None) -> Page:
    return await page_of(
        session.find(Order.by_user, me, reverse=True, limit=PAGE_SIZE, after=after, call="read")
    )


@app.get("/unpaid", dependencies=[Depends(admin)])
async def unpaid_for_an_hour(session: Session, after: str | None = None) -> Page:
    ago = datetime.now(UTC) - timedelta(hours=1)
    return await page_of(
        session.find(Order.by_status, "unpaid", stop=ago, limit=PAGE_SIZE, after=after, call="read")
    )


@app.get("/shows/{name}/revenue", dependencies=[Depends(admin)])
async def revenue(name: Name, session: Session) -> int:
    return sum([row.key[-1] async for row in session.find(Order.by_show, name, "paid")])


# Errors


@app.exception_handler(exception.NoSuchObjectError)
async def not_found(_: Request, __: Exception) -> JSONResponse:
    return JSONResponse({"detail": "not found"}, 404)


@app.exception_handler(SeatError)
async def conflict(_: Request, error: SeatError) -> JSONResponse:
    return JSONResponse({"detail": str(error)}, 409)


@app.exception_handler(exception.RateLimitedError)
async def too_many(_: Request, error: exception.RateLimitedError) -> JSONResponse:
    headers = {"Retry-After": str(math.ceil(error.retry_after))}
    return JSONResponse({"detail": "too many attempts"}, 429, headers)


@app.exception_handler(exception.UnreachableError)
@app.exception_handler(exception.CallTimeoutError)
@app.exception_handler(exception.SessionExpiredError)
async def unavailable(request: Request, error: Exception) -> JSONResponse:
    logging.getLogger(__name__).error("%s failed: %r", request.url.path, error)
    return JSONResponse({"detail": "repeat the request later"}, 503)
