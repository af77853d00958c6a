"""The parts of the test of an ordinary day.

``site.py`` runs an application under ``nun-db serve``. ``network.py`` has slow lines and an HTTP
client that uses its connections as a browser does. ``user.py`` says what one person does with them.
"""
