"""The accounts server, which signs users in and issues tokens for a node; see
docs/reference/accounts.md.

This is a Django project that runs as a process of its own. Most modules can be imported only after
Django is set up. The rate limits count by *mailbox*, all the e-mail addresses that reach one
person, and by *client*, an IPv4 address or an IPv6 /64 network.

- ``config``     reads the environment; ``settings`` derives Django's settings from it
- ``database``   migrates SQLite or PostgreSQL, and has the locks that work on both
- ``postgresql`` connects to the schema that several servers share; ``transfer`` backs it up
- ``sqlite_pool`` keeps connections to SQLite open between requests
- ``urls``       the routes, with the few pages of django-allauth that are served
- ``models``     the user ids that belong to accounts
- ``guests``     the cookie with a guest's id, and its transfer to an account
- ``views``      tokens, the public key, and the deletion of an account
- ``current_account`` checks the session of a request for a token
- ``addresses``  the spellings of an e-mail address with an international domain
- ``sign_up``    who may create an account
- ``codes``      sign-in with a mailed code; ``outbox`` sends mail in the background
- ``smtp``       connects to the mail server
- ``sign_in``    signs in with GitHub and Google, and connects and disconnects them
- ``providers``  reads the addresses that they report
- ``profiles``   the name and the picture from such a provider
- ``passwords``  sign-in with a password, and the page that sets one
- ``importing``  creates accounts for the users in a file, which ``user_file`` parses
- ``administration`` finds an account for the operator, changes its address, or deletes it
- ``sessions``   how long sessions last, and the deletion of expired data
- ``limits``     counts events, running requests and log records; ``guards`` enforces the limits
- ``appearance`` the application's name and style sheet
- ``static_files`` the style sheet and the script of the forms
- ``server``     runs the server; ``__main__`` runs it as a child of a node
- ``headers``    removes the headers and cookies that the server does not use
- ``proxies``    checks the host and restores the path of a request that came through a proxy
"""
