"""``nun-db accounts``: the subcommands for the accounts server (:mod:`nuntwist.accounts`).

- ``command``  turns this process into the accounts server
- ``backup``   copies and restores the data of that server
- ``listing``  lists and finds accounts
- ``extra``    checks that the optional dependencies ``nuntwist[accounts]`` are installed
- ``password`` sets the password of an account
"""
