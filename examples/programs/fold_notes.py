"""Folds the updates of Yjs documents whose editors may not delete keys, and keeps their history.

    TOKEN=... python examples/programs/fold_notes.py http://127.0.0.1:3013 notes 'notes/*'

It needs ``pycrdt``. docs/guide/shared-text.md explains how the updates are stored.
"""

import argparse
import base64
import hashlib
import logging
import multiprocessing
import os
import re
import secrets
import signal
from collections import Counter, defaultdict
from collections.abc import Mapping
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

from pycrdt import Doc, get_update, merge_updates

from nuntwist.client import Conflict, Database, connect

HISTORY = "history/"
KEY_BYTES = 256
"""The bytes that each key counts for, in addition to its value."""
FOLD_AT = 64 * KEY_BYTES
"""The minimum number of new bytes that triggers a fold."""
MAX_MERGE_SECONDS = 20
MAX_REMOVALS = 900
"""A transaction has up to 1,000 operations."""
PART_LENGTH = 65_532
CONCURRENT_WRITES = 32
"""Concurrent writes share the node's wait for the disk."""


@dataclass
class Document:
    """The keys of a document, those that the history lacks, and the bytes until the next fold."""

    keys: set[str] = field(default_factory=set)
    new: set[str] = field(default_factory=set)
    bytes_to_fold: int = FOLD_AT


def read_updates(values: Mapping[str, Any], doc: Doc[Any]) -> dict[tuple[str, ...], bytes]:
    """Apply the complete and well-formed updates to a document, and return them by their keys."""
    parts = {key: re.fullmatch(r"(.+)\.(\d{1,6})\.(\d{1,6})", key) for key in sorted(values)}
    arrived = Counter((part[1], part[3]) for part in parts.values() if part)
    updates = {}
    for key, part in parts.items():
        keys: tuple[str, ...] = (key,)
        if part:
            if part[2] != "0" or arrived[part[1], part[3]] < int(part[3]):
                continue
            keys = tuple(f"{part[1]}.{index}.{part[3]}" for index in range(int(part[3])))
        try:
            update = base64.b64decode(
                "".join(values[update_key] for update_key in keys), validate=True
            )
            doc.apply_update(update)
        except KeyboardInterrupt, SystemExit:
            raise
        except BaseException as error:  # A panic in pycrdt's Rust code is not an Exception.
            logging.warning("The malformed update %s is skipped: %s", key, error)
        else:
            updates[keys] = update
    return updates


def merge(values: Mapping[str, Any]) -> tuple[list[str], str]:
    """Return the keys that can be folded, and their state, which has no deleted text."""
    doc: Doc[Any] = Doc()
    updates = read_updates(values, doc)
    state = doc.get_state()
    removed: list[str] = []
    deletions = []
    for keys, update in updates.items():
        # The state lacks whatever waits for a missing update. Waiting insertions keep their keys.
        # An update that begins with 0 has only deletions, and these are added to the state.
        rest = get_update(update, state)
        if rest[0] == 0:
            removed += keys
            deletions.append(rest)
    return removed, base64.b64encode(merge_updates(doc.get_update(), *deletions)).decode()


def fold(db: Database, prefix: str, document: Document, view: Mapping[str, Any]) -> None:
    """Replace the updates of one document by its state."""
    values = {key: view[key] for key in document.keys if key in view}
    # A fold reads all keys, even those that it cannot remove. So that a few small updates cannot
    # cause much work, the next fold waits for new bytes in proportion.
    document.bytes_to_fold = FOLD_AT + sum(map(size_of, values.values())) // 4
    # A forged update can crash pycrdt, which must not stop the folding of other documents.
    context = multiprocessing.get_context("forkserver")
    with ProcessPoolExecutor(1, context, signal.alarm, (MAX_MERGE_SECONDS,)) as child:
        removed, text = child.submit(merge, values).result()
    if len(removed) < 2:
        return
    parts = [text[start : start + PART_LENGTH] for start in range(0, len(text), PART_LENGTH)]
    # The name sorts before the names that editors choose, so that a client applies the state first.
    name = f"{prefix}0-{secrets.token_hex(8)}"
    state = {f"{name}.{index}.{len(parts)}": part for index, part in enumerate(parts)}
    document.keys.update(state)
    # The state is stored before anything is removed, so an interruption loses nothing.
    db.set_many(state)
    for start in range(0, len(removed), MAX_REMOVALS):
        db.transaction([{"op": "remove", "key": key} for key in removed[start:][:MAX_REMOVALS]])


def size_of(value: object) -> int:
    """Return the bytes for which a key with this value counts."""
    return KEY_BYTES + len(str(value))


def record(db: Database, prefix: str, document: Document, view: Mapping[str, Any]) -> None:
    """Copy the new updates to the history, with the time at which they were first seen."""

    def record_update(key: str) -> str:
        name = key.removeprefix(prefix)
        # The editor has chosen the name, which may be as long as a key can be.
        copy = HISTORY + prefix + hashlib.sha256(name.encode()).hexdigest()[:32]
        with suppress(Conflict):
            db.set(copy, {"at": now, "name": name, "update": view[key]}, if_exists=False)
        return key

    now = datetime.now(UTC)
    with ThreadPoolExecutor(CONCURRENT_WRITES) as threads:
        for key in threads.map(record_update, sorted(document.new)):
            document.new.remove(key)
            document.bytes_to_fold -= size_of(view[key])


def watch(db: Database, pattern: str) -> None:
    """Record the updates of the documents, and fold each document that has grown."""
    documents: defaultdict[str, Document] = defaultdict(Document)
    for view in db.watch(pattern):
        grown = set()
        for key in view.changed:
            prefix = key[: key.rfind("/") + 1]
            if not prefix.endswith("/updates/") or key.startswith(HISTORY):
                continue
            document = documents[prefix]
            if key not in view:
                document.keys.discard(key)
                document.new.discard(key)
            elif key not in document.keys:
                document.keys.add(key)
                document.new.add(key)
                grown.add(prefix)
        for prefix in sorted(grown):
            try:
                record(db, prefix, documents[prefix], view)
                if documents[prefix].bytes_to_fold <= 0:
                    fold(db, prefix, documents[prefix], view)
            except Exception as error:  # One bad document must not stop the program.
                logging.warning("%s is not folded this time: %s", prefix, error)


def restore(db: Database, source: str, before: datetime, target: str) -> None:
    """Write the updates that a document had before a time to a new document."""
    updates = {
        f"{target}/updates/{copy['name']}": copy["update"]
        for copy in db.query(f"{HISTORY}{source}/updates/*").values()
        if datetime.fromisoformat(copy["at"]) < before
    }
    if not updates or db.count(f"{target}/updates/*"):
        raise SystemExit(f"{source} must have a history before that time, and {target} must be new")
    db.set_many(updates)


def main() -> None:
    """Fold documents, or restore one."""
    parser = argparse.ArgumentParser(description="Fold the updates of Yjs documents.")
    parser.add_argument("url")
    parser.add_argument("database")
    parser.add_argument("pattern", help="all documents, such as 'notes/*', or the one to restore")
    parser.add_argument("--restore-to", metavar="PREFIX", help="a new document")
    parser.add_argument("--before", type=datetime.fromisoformat, help="default: now")
    given = parser.parse_args()
    if given.before and not given.restore_to:
        parser.error("--before needs --restore-to")
    with connect(given.url, given.database, token=os.environ["TOKEN"]) as db:
        if given.restore_to:
            restore(
                db, given.pattern, (given.before or datetime.now()).astimezone(), given.restore_to
            )
        else:
            watch(db, given.pattern)


if __name__ == "__main__":
    main()
