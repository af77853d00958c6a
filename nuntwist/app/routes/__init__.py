"""Routes: functions of an application that handle HTTP requests, such as webhooks.

Like a job that is not ``async``, a route runs in a thread and gets a blocking ``Database``. Unlike
a job, it runs on whichever node or worker has received the request.

- ``messages``     the ``Request`` that a route gets, and the ``Response`` that it returns
- ``forms``        parses query strings, forms and uploaded files
- ``definitions``  a declared route: its path, its methods and its limits
- ``matching``     finds the route for a path and a method
- ``runner``       admits requests, and shares the threads among their addresses
- ``http``         the handlers that connect the routes to the HTTP port
"""
