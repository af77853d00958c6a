"""The tokens with which clients log in, and the throttle for failed logins."""
