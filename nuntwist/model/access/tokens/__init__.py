"""Verifies the credentials of a login.

A plain *token* is the password of a database or a user. A *signed token* is a JSON Web Token (JWT),
issued by the application's back end or by an OpenID provider.

- ``secrets``         hashes and checks plain tokens, and encrypts secret signing keys
- ``verifier``        checks the signature, the audience and the expiry of any JWT
- ``jwt``             a database's own signing keys, and the claims of their tokens
- ``openid``          the cached keys of OpenID providers, and the roles in their tokens
- ``causes``          says why a token was refused, for the admin and the log
- ``user_ids``        the ids of visitors, and the tokens of anonymous visitors
- ``login_throttle``  delays logins from addresses that have failed too often
"""
