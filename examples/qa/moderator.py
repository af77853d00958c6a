"""Prints the link that makes a browser the moderator for twelve hours.

    python examples/qa/moderator.py qa.secret [--url http://127.0.0.1:3013/qa/]

The file contains the database's signing secret, as set with ``nun-db signing-keys``.
"""

import argparse
import time
from pathlib import Path

import jwt
from jwt.algorithms import HMACAlgorithm

SECONDS = 12 * 3600


def main() -> None:
    """Read the arguments, and print the link."""
    parser = argparse.ArgumentParser(description="Print the link of the moderator.")
    parser.add_argument("secret", type=Path, help="the file with the signing key")
    parser.add_argument("--url", default="http://127.0.0.1:3013/qa/", help="the page")
    given = parser.parse_args()
    try:
        secret = given.secret.read_text("utf-8-sig").strip()
    except OSError as error:
        parser.error(str(error))
    key = jwt.PyJWK(HMACAlgorithm.to_jwk(secret, as_dict=True))
    # A token without `permissions` belongs to a visitor, so the rules apply to it.
    claims = {"db": "qa", "sub": "moderator", "roles": ["moderator"], "exp": time.time() + SECONDS}
    # Browsers do not send the URL fragment, so the token appears in no server log.
    print(f"{given.url}#token={jwt.encode(claims, key)}")


if __name__ == "__main__":
    main()
