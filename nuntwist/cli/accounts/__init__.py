"""``nun-db accounts``: the subcommands for the accounts server (:mod:`nuntwist.accounts`).

- ``command``   turns this process into the accounts server
- ``store``     finds and opens the accounts, in a directory or in PostgreSQL
- ``listing``   lists and finds accounts
- ``importing`` creates accounts for the users in a file
- ``extra``     checks that the optional dependencies are installed
- ``address``   changes the e-mail address of an account
- ``deletion``  deletes an account with its data
- ``password``  sets the password of an account
"""
