"""Helpers that start an in-memory node with an application, and inspect the application's
background jobs as the admin."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import maybeDeferred

from nuntwist.app import App, Context
from nuntwist.storage.data_directory import MemoryFiles
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing import PASSWORD, USER, MemoryNode


def new_app() -> App:
    """Return an application whose transactions schedule and cancel any of its jobs."""
    app = App("shop")

    @app.transaction
    def schedule(
        context: Context, job: str, args: Any = None, after: float = 0, key: str | None = None
    ) -> str:
        return context.schedule(job, args, after=after, key=key)

    @app.transaction
    def cancel(context: Context, key: str) -> bool:
        return context.cancel(key)

    return app


def start(
    app: App | None, files: MemoryFiles | None = None, skew: Callable[[], float] | None = None
) -> MemoryNode:
    """Start a node with the database ``shop``, and let one second pass."""
    files = files or MemoryFiles()
    storage = DiskStorage(files, maybeDeferred)
    plugins = [] if app is None else [app]
    node = MemoryNode(FileOplog(files, 1), storage, plugins=plugins, skew=skew)
    node.admin("create-db shop tok")
    node.clock.advance(1)
    return node


def ask(node: MemoryNode, method: str, /, **params: Any) -> Any:
    """Send a request as the admin, and return its result or its error."""
    return node.page("shop", PASSWORD, user=USER).call(method, **params)


def schedule(node: MemoryNode, job: str, args: Any = None, **options: Any) -> str:
    """Schedule a job of an application from :func:`new_app`, and return its id."""
    return ask(node, "call", name="schedule", args={"job": job, "args": args, **options})["value"]


def jobs(node: MemoryNode) -> list[dict[str, Any]]:
    """Return the stored jobs."""
    return ask(node, "jobs")["jobs"]


def states(node: MemoryNode) -> list[str]:
    """Return the state of each stored job."""
    return [job["state"] for job in jobs(node)]
