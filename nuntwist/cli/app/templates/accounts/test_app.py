"""Run this with pytest. The fixture starts a node with the rules and functions of this folder."""

import pytest

from nuntwist.client import Forbidden
from nuntwist.client.testing import TemporaryDatabase


def test_only_the_invited_address_reads_the_notes(nuntwist_app: TemporaryDatabase) -> None:
    ann = nuntwist_app.visitor(email="ann@example.com")
    ben = nuntwist_app.visitor(email="ben@example.com")
    eve = nuntwist_app.visitor(email="eve@example.com")
    note = ann.add(f"notes/{ann.user}/", "milk")
    ann.call("invite", {"email": "Ben@example.com"})
    ben.call("accept_invitations")
    eve.call("accept_invitations")
    assert ben.get(note) == "milk"
    with pytest.raises(Forbidden):
        eve.get(note)

    ann.call("withdraw", {"email": "ben@example.com"})
    ben.call("accept_invitations")
    with pytest.raises(Forbidden):
        ben.get(note)


def test_a_guest_writes_but_cannot_invite(nuntwist_app: TemporaryDatabase) -> None:
    guest = nuntwist_app.visitor()
    guest.add(f"notes/{guest.user}/", "milk")
    with pytest.raises(Forbidden):
        guest.call("invite", {"email": "ben@example.com"})


def test_a_deleted_account_leaves_nothing(nuntwist_app: TemporaryDatabase) -> None:
    ann = nuntwist_app.visitor(email="ann@example.com")
    ben = nuntwist_app.visitor(email="ben@example.com")
    ann.add(f"notes/{ann.user}/", "milk")
    ann.call("invite", {"email": "ben@example.com"})
    ben.call("accept_invitations")
    ben.call("invite", {"email": "ann@example.com"})
    ann.call("delete_account")
    assert ben.count(f"invitations/{ben.user}/*") == 0
    assert nuntwist_app.count(f"notes/{ann.user}/*") == 0
    assert nuntwist_app.count(f"invitations/{ann.user}/*") == 0
    assert ben.count(f"shared/{ben.user}/*") == 0


def test_a_deleted_user_writes_nothing_more(nuntwist_app: TemporaryDatabase) -> None:
    laptop = nuntwist_app.visitor(email="ann@example.com")
    phone = nuntwist_app.visitor(email="ann@example.com")
    laptop.call("delete_account")
    with pytest.raises(Forbidden):
        phone.add(f"notes/{phone.user}/", "milk")
    # The accounts server calls the function again if the rest of the deletion has failed.
    laptop.call("delete_account")


def test_an_unverified_address_accepts_no_invitation(nuntwist_app: TemporaryDatabase) -> None:
    ann = nuntwist_app.visitor(email="ann@example.com")
    eve = nuntwist_app.visitor("eve", claims={"email": "ben@example.com", "email_verified": False})
    ann.call("invite", {"email": "ben@example.com"})
    eve.call("accept_invitations")
    assert eve.count(f"shared/{eve.user}/*") == 0
