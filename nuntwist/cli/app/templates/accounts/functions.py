"""Functions that run on the node. A page may call those that rules.toml names."""

import re

from nuntwist.app import App, Context, Refused

app = App()


def normalized(email: str) -> str:
    """Return an address in lower case, as accounts have it, if it is safe as a part of a key."""
    if not re.fullmatch(r"[\w.+'-]{1,64}@[\w.-]{1,190}", email, re.ASCII):
        raise Refused("This is not an e-mail address.")
    return email.lower()


@app.transaction
def invite(context: Context, email: str) -> None:
    """Let whoever signs in with an address read the caller's notes."""
    email = normalized(email)
    if "email" not in context.claims:
        raise Refused("Verify your e-mail address first.")
    if context.count(f"invitations/{context.user}/*") >= 20:
        raise Refused("You can invite 20 people.")
    invitation = {"owner": context.user, "from": context.claims["email"], "to": email}
    context.set(f"invitations/{context.user}/{email}", invitation)


@app.transaction
def accept_invitations(context: Context) -> None:
    """Give the caller access to the notes of those who have invited the caller's address."""
    email = context.claims.get("email")
    if email is None:
        return
    for invitation in context.query("invitations/*", where={"to": email}, limit=100).values():
        key = f"shared/{context.user}/{invitation['owner']}"
        if context.get(key) is None:
            context.set(key, invitation)


@app.transaction
def withdraw(context: Context, email: str) -> None:
    """Take back an invitation, whether or not it has been accepted."""
    email = normalized(email)
    for key in context.query("shared/*", where={"owner": context.user, "to": email}):
        context.remove(key)
    context.remove(f"invitations/{context.user}/{email}")


@app.transaction
def delete_account(context: Context) -> None:
    """Remove the caller's keys. The accounts server calls this before it deletes the user."""
    # The ban stops the user's other devices, whose tokens can last for an hour at most.
    context.set(f"deleted/{context.user}", True, ttl_ms=2 * 3_600_000)
    readers = context.query("shared/*", where={"owner": context.user})
    accepted = context.query(f"shared/{context.user}/*", limit=200)
    # These hold the caller's address, and a page that is still open would accept them again.
    email = context.claims.get("email", "")
    received = context.query("invitations/*", where={"to": email}, limit=200)
    for key in {*readers, *accepted, *received}:
        context.remove(key)
    context.remove_matching(f"invitations/{context.user}/*")
    context.remove_matching(f"notes/{context.user}/*")
