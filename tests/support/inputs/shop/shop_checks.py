"""Tests of the sample shop. They run in its directory, with the pytest of its own environment."""

import hmac
import json
import threading
import time
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from nuntwist.client import Invalid


def deliver(url, event, secret):
    """Send an event as Stripe does, and return the status of the response."""
    body = json.dumps(event).encode()
    now = int(time.time())
    digest = hmac.new(secret.encode(), b"%d.%b" % (now, body), "sha256").hexdigest()
    request = Request(f"{url}/hooks/stripe", body, {"Stripe-Signature": f"t={now},v1={digest}"})
    try:
        return urlopen(request, timeout=30).status
    except HTTPError as error:
        return error.code


def test_pydantic_validates_the_order_that_a_visitor_places(nuntwist_app):
    visitor = nuntwist_app.visitor()
    for wrong in ({"quantity": -500}, {"note": "x" * 21}, {"item": "a/b"}):
        with pytest.raises(Invalid, match=next(iter(wrong))):
            visitor.call("place_order", {"order": {"item": "tea", "quantity": 1} | wrong})
    with pytest.raises(Invalid, match="sold out") as refusal:
        visitor.call("place_order", {"order": {"item": "coffee", "quantity": 1}})
    assert refusal.value.data["item"] == "coffee"
    assert visitor.call("place_order", {"order": {"item": "tea", "quantity": 2}}) == 1


def test_a_signed_webhook_that_arrives_twice_takes_effect_once(nuntwist_app):
    session = {"object": "checkout.session", "id": "cs_1", "client_reference_id": None}
    session["payment_status"] = "paid"
    event = {"id": "evt_1", "object": "event", "type": "checkout.session.completed"}
    event["data"] = {"object": session}
    assert deliver(nuntwist_app.url, event, "whsec_forged") == 400
    assert deliver(nuntwist_app.url, event, "whsec_shop") == 204
    session |= {"client_reference_id": "1", "payment_status": "unpaid"}
    assert deliver(nuntwist_app.url, event, "whsec_shop") == 204
    assert nuntwist_app.query("payments/*") == {}
    event["type"] = "checkout.session.async_payment_succeeded"
    session["payment_status"] = "paid"
    assert deliver(nuntwist_app.url, event, "whsec_shop") == 204
    payment = nuntwist_app.get_versioned("payments/1")
    assert payment is not None
    assert deliver(nuntwist_app.url, event, "whsec_shop") == 204
    assert nuntwist_app.get_versioned("payments/1") == payment


def test_a_migration_loses_no_concurrent_write(nuntwist_app):
    nuntwist_app.set_many({f"tasks/{n:03}": {"title": "", "done": n % 2 == 0} for n in range(600)})
    titles = {}
    is_migrated = threading.Event()

    def write():
        while not (titles and is_migrated.is_set()):
            key = f"tasks/{len(titles) * 7 % 600:03}"
            title = str(time.monotonic())
            nuntwist_app.merge(key, {"title": title})
            titles[key] = title

    writer = threading.Thread(target=write)
    writer.start()
    try:
        nuntwist_app.call("migrate_tasks")
        nuntwist_app.run_jobs()
    finally:
        is_migrated.set()
        writer.join()
    tasks = nuntwist_app.query("tasks/*")
    assert [task["status"] for task in tasks.values()] == ["done", "open"] * 300
    assert {key: tasks[key]["title"] for key in titles} == titles


def test_the_generated_typescript_types_include_the_pydantic_model():
    assert "quantity: number; note?: string" in Path("schema.d.ts").read_text()
