"""A FastAPI service for a board of cards. Browsers see its writes at once, and it sees theirs.

    uvicorn service:app

``BOARD_URL``, ``BOARD_DATABASE`` and ``BOARD_TOKEN`` say where the database is.
"""

import asyncio
import logging
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import Annotated

from fastapi import Body, Depends, FastAPI, Request
from fastapi.responses import JSONResponse

from nuntwist.client import NotFound, NuntwistError, OutcomeUnknown, Unavailable
from nuntwist.client.asyncio import Database, connect

log = logging.getLogger(__name__)


@dataclass
class Card:
    text: str
    votes: int = 0


async def keep_summary(db: Database) -> None:
    """Update the key ``summary`` whenever any client changes the cards."""
    while True:
        try:
            async with db.watch("cards/*", type=Card) as watch:
                async for cards in watch:
                    votes = sum(card.votes for card in cards.values())
                    # With timeout=None, the write waits until the node is available again.
                    await db.set("summary", {"cards": len(cards), "votes": votes}, timeout=None)
            return  # The database was closed.
        except NuntwistError as error:
            log.error("the summary is not current: %s", error)
            await asyncio.sleep(5)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Share one connection among all requests; it reconnects by itself."""
    async with connect(
        os.environ.get("BOARD_URL", "http://127.0.0.1:3013"),
        os.environ.get("BOARD_DATABASE", "board"),
        token=os.environ["BOARD_TOKEN"],
    ) as db:
        app.state.db = db
        summary = asyncio.create_task(keep_summary(db))
        yield
        summary.cancel()


async def database(request: Request) -> Database:
    db: Database = request.app.state.db
    return db


app = FastAPI(title="Board", lifespan=lifespan)
Db = Annotated[Database, Depends(database)]


@app.exception_handler(NuntwistError)
async def explain(request: Request, error: NuntwistError) -> JSONResponse:
    """Tell the caller whether to retry. The details name nodes, so they are only logged."""
    if isinstance(error, NotFound):
        return JSONResponse({"detail": "There is no such card."}, 404)
    log.error("%s %s has failed: %s", request.method, request.url.path, error)
    if isinstance(error, Unavailable):
        return JSONResponse({"detail": "Nothing was changed; try again."}, 503)
    if isinstance(error, OutcomeUnknown):
        return JSONResponse({"detail": "This may have been done; check before you retry."}, 504)
    return JSONResponse({"detail": "The database has refused this."}, 500)


@app.post("/cards", status_code=201)
async def add_card(db: Db, text: Annotated[str, Body(embed=True, max_length=200)]) -> str:
    """Add a card, and return its id."""
    key = await db.add("cards/", Card(text))
    return key.removeprefix("cards/")


@app.get("/cards")
async def top_cards(db: Db) -> dict[str, Card]:
    """Return the ten cards with the most votes, by id."""
    top = await db.query("cards/*", type=Card, order_by="votes", reverse=True, limit=10)
    return {key.removeprefix("cards/"): card for key, card in top.items()}


@app.post("/cards/{card_id}/votes")
async def vote(db: Db, card_id: str) -> Card | None:
    """Add a vote to a card. No vote is lost when several arrive together."""
    key = f"cards/{card_id}"
    return await db.update(key, lambda card: replace(card, votes=card.votes + 1), type=Card)
