"""The application layer, and the names that an application's ``functions.py`` imports.

An *application* is the server code of one database. docs/guide/functions.md has examples.
:mod:`nuntwist.app.layer` adds this layer to the database, which never imports it.

Read ``application`` first: it has ``App``, whose decorators declare the functions. These are the
features of the layer:

- ``transactions/``  functions that clients call
- ``queries/``       functions whose results clients read or watch, and their ``QueryContext``
- ``jobs/``          background jobs: their queue, their runs and their retries
- ``routes/``        HTTP routes, such as webhooks
- ``uploads/``       uploads and downloads of files
- ``static/``        the static site
- ``accounts_proxy`` forwards ``/accounts/*`` to the accounts server
- ``execution/``     what jobs and routes share: the threads and their ``db``
- ``process/``       runs jobs and routes in a process of their own

These modules load an application:

- ``layer``          adds it to a node, and decides whether it needs a process
- ``folder``         turns its folder into a plugin
- ``loading``        imports its ``functions.py``
- ``environment``    the working directory and the variables that its code sees

The application process imports this package too. To keep that process small, the exported classes
import the node's sessions and operations lazily.
"""

from nuntwist.app.application import App
from nuntwist.app.execution.database import Database
from nuntwist.app.queries.context import QueryContext
from nuntwist.app.queries.pages import PageRequest, ResultPage
from nuntwist.app.routes.messages import Request, Response
from nuntwist.core.operations.refused import Refused
from nuntwist.features.jobs.signatures.arguments import Id
from nuntwist.features.plugins.context.context import Context
from nuntwist.features.plugins.context.read_context import ReadContext

# This class loads Autobahn and OpenSSL, which most application processes do not need.
lazy from nuntwist.app.execution.async_database import JobDatabase

__all__ = [
    "App",
    "Context",
    "Database",
    "Id",
    "JobDatabase",
    "PageRequest",
    "QueryContext",
    "ReadContext",
    "Refused",
    "Request",
    "Response",
    "ResultPage",
]
