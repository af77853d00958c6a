"""The server functions of the team chat. rules.toml says who may call them."""

from dataclasses import dataclass
from typing import Any

from nuntwist.app import App, Context, Database, Id, PageRequest, QueryContext, ResultPage

app = App()

MAX_UNREAD = 30
PREVIEW_LENGTH = 100


@dataclass
class RoomSummary:
    """A row of the sidebar. ``has_more`` says that ``unread`` has stopped at its limit."""

    room: str
    name: str
    preview: str
    unread: int
    has_more: bool


@dataclass
class Message:
    """What the chat shows of a message."""

    key: str
    text: str
    at: int
    edited: bool
    has_image: bool


def id_of(key: str) -> str:
    """Return the last segment of a key."""
    return key.rpartition("/")[2]


def author_of(message_key: str) -> str:
    """Return the user who has written a message."""
    return message_key.split("/")[2]


def preview_of(context: QueryContext, room: str) -> str:
    """Return the beginning of a room's last message, with the name of its author."""
    last = context.query(f"messages/{room}/*", order_by="at", reverse=True, limit=1)
    for key, message in last.items():
        author = context.get(f"users/{author_of(key)}") or {"name": "Unknown user"}
        return f"{author['name']}: {message['text'][:PREVIEW_LENGTH] or 'Image'}"
    return "No messages yet"


@app.query
def my_rooms(context: QueryContext) -> list[RoomSummary]:
    """Return the caller's rooms, each with its last message and the number of unread ones."""
    summaries = []
    for key, joined in context.query(f"joined/{context.user}/*").items():
        room = id_of(key)
        # A user can write any room into `joined`, so only the membership grants access.
        if not context.get(f"members/{room}/{context.user}"):
            continue
        unseen = context.query(
            f"messages/{room}/*", order_by="at", from_=joined["seen"] + 1, limit=MAX_UNREAD
        )
        summary = RoomSummary(
            room=room,
            name=context.get(f"rooms/{room}")["name"],
            preview=preview_of(context, room),
            unread=sum(author_of(message_key) != context.user for message_key in unseen),
            has_more=len(unseen) == MAX_UNREAD,
        )
        summaries.append(summary)
    return summaries


def message_of(key: str, value: dict[str, Any]) -> Message:
    """Turn a stored message into an item of the history."""
    return Message(
        key=key,
        text=value["text"],
        at=value["at"],
        edited=value.get("edited", False),
        has_image=bool(value.get("file")),
    )


@app.query(shared="messages/{room}/*")
def history(context: QueryContext, room: Id, page: PageRequest) -> ResultPage[Message]:
    """Return one page of a room's messages, newest first, to those who may list them."""
    return context.paginate(f"messages/{room}/*", page, message_of, order_by="at", reverse=True)


def other_user(context: Context, pattern: str) -> str | None:
    """Return a user other than the caller who has a key of the pattern, if there is one."""
    users = [id_of(key) for key in context.query(pattern, limit=2)]
    return next((user for user in users if user != context.user), None)


@app.transaction
def leave_room(context: Context, room: Id) -> None:
    """End the caller's membership. The last moderator is succeeded by another member."""
    is_moderator = context.get(f"moderators/{room}/{context.user}")
    if is_moderator and not other_user(context, f"moderators/{room}/*"):
        successor = other_user(context, f"members/{room}/*")
        if successor:
            context.set(f"moderators/{room}/{successor}", True)
    for prefix in ("typing", "moderators", "members"):
        context.remove(f"{prefix}/{room}/{context.user}")


@app.transaction
def delete_account(context: Context) -> None:
    """Remove the caller's name and memberships, and schedule the removal of the messages."""
    user = context.user
    # The ban stops an account's other devices, whose tokens can last for an hour at most. The user
    # of another provider is not banned, because the next login has the same id.
    if user and user.startswith("account:"):
        context.set(f"deleted/{user}", True, ttl_ms=2 * 3_600_000)
    rooms = [id_of(key) for key in context.query(f"joined/{user}/*")]
    for room in rooms:
        leave_room(context, room)
        context.remove(f"joined/{user}/{room}")
    context.remove(f"users/{user}")
    # A user cannot join a room during a deletion, so a second call has nothing to add to the job.
    if rooms and not context.get(f"deletions/{user}"):
        context.set(f"deletions/{user}", rooms)
        context.schedule(remove_messages, {"user": user})


@app.job
def remove_messages(db: Database, user: str) -> None:
    """Remove the messages and images of a user, which can be too many for one transaction."""
    # A job can run twice. The rooms are stored in a key, not passed as an argument, so that a
    # repeated run after the deletion does not remove the new messages of a user who has returned.
    for room in db.get(f"deletions/{user}") or []:
        db.remove_matching(f"messages/{room}/{user}/*")
    db.remove(f"deletions/{user}")
