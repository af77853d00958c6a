"""The sample data with which ``make demo`` starts, so that no example is empty."""

import math
import random
import time
from collections.abc import Iterator

Entries = Iterator[tuple[str, object]]

PEOPLE = ["Ada", "Chen", "Dara", "Emil", "Femi", "Gus", "Hana", "Ivo", "Juno", "Kai", "Lena", "Mo"]
CARDS = [  # Each has its text, its column and its votes.
    ("Record a short demo video", 0, 5),
    ("Translate the sign-up page", 0, 2),
    ("Order the stickers", 0, 1),
    ("Write the launch post", 1, 7),
    ("Test on a slow phone", 1, 3),
    ("Choose a name", 2, 9),
    ("Add a dark theme", 2, 4),
]
MESSAGES = [
    ("Dara", "Good morning! Is the launch still on for Thursday?"),
    ("Chen", "It is. The post is nearly done."),
    ("Femi", "I tried the app on the train. My changes arrived after the tunnel."),
    ("Dara", "Then I will bring the cake."),
]
QUESTIONS = [  # Each has its text and its votes.
    ("What happens to my changes while I am offline?", 11),
    ("How do the rules keep a visitor from voting twice?", 7),
    ("Can I run it on a Raspberry Pi?", 4),
    ("Will you share the slides?", 2),
]
TRIP = ["Book the night train", "Ask Hana for the big tent", "Find a lake", "Pack the coffee pot"]
FIGURES = {"shoppers": 1280, "orders": 342, "carts": 96, "returns": 48}
"""The usual value of each figure of the dashboard."""


def _votes(subject: str, count: int) -> Entries:
    return ((f"votes/{subject}/{person.lower()}", True) for person in PEOPLE[:count])


def examples() -> Entries:
    """Yield the keys of the board, the poll and the leaderboard."""
    for number, (text, column, votes) in enumerate(CARDS):
        yield f"cards/{number}", {"text": text, "column": column, "author": "ada"}
        yield from _votes(str(number), votes)
    for number, person in enumerate(PEOPLE):
        yield f"poll/{person.lower()}", "tabs" if number < 5 else "spaces"
        points = 45_000 // (number + 1) + random.randrange(300)
        yield f"scores/{person.lower()}/1", {"who": person, "points": points}


def team_chat() -> Entries:
    """Yield the keys of a room of the chat, with the invitation that the gallery opens."""
    yield "rooms/launch", {"name": "Launch"}
    yield "invites/launch/welcome", "Launch"
    yield "moderators/launch/dara", True
    for name in sorted({name for name, _ in MESSAGES}):
        yield f"users/{name.lower()}", {"name": name}
        yield f"members/launch/{name.lower()}", True
        yield f"joined/{name.lower()}/launch", {"seen": 0}
    for number, (name, text) in enumerate(MESSAGES):
        at = round(time.time() - 90 * (len(MESSAGES) - number)) * 1000
        yield f"messages/launch/{name.lower()}/{number}", {"text": text, "at": at}


def questions() -> Entries:
    """Yield the keys of the questions for a talk."""
    for number, (text, votes) in enumerate(QUESTIONS):
        yield f"questions/{number}", {"text": text, "author": "ada"}
        yield from _votes(str(number), votes)


def private_board() -> Entries:
    """Yield the keys of a private board, with the invitation that the gallery opens."""
    yield "boards/trip", {"title": "Summer trip", "admin": "ada", "closed": False}
    yield "invites/trip/welcome", True
    for number, text in enumerate(TRIP):
        yield f"cards/trip/{number}", {"text": text, "author": "ada"}


def wave(seconds: float) -> float:
    """Return a number between -1 and 1 that rises and falls with time."""
    return 0.7 * math.sin(seconds / 13) + 0.3 * math.sin(seconds / 3)


def has_visit(seconds: float) -> bool:
    """Decide randomly whether a visit happens at the given time."""
    return random.random() < 0.6 + 0.4 * wave(seconds)


def visit(seconds: float) -> dict[str, object]:
    """Return a random visit at the given time."""
    return {
        "at": int(seconds * 1000),
        "page": random.choices(["/", "/pricing", "/docs", "/blog"], [8, 4, 3, 2])[0],
        "visitor": f"guest{random.randrange(120)}",
        "device": random.choices(["phone", "desktop", "tablet"], [6, 4, 1])[0],
    }


def recent_visits() -> Entries:
    """Yield the visits of the three minutes that the analysis charts."""
    for number in range(360):
        if has_visit(seconds := time.time() - number / 2):
            yield f"visits/{number}", visit(seconds)
