"""Waits until the JavaScript client has written its cache or its outbox (the unsent writes) to
IndexedDB, which it does in the background."""

from typing import Any, Literal

from tests.support.processes.harness import wait_until

_RECORDS = """(async (prefix) => {
  const resultOf = (call) => new Promise((done) => (call.onsuccess = () => done(call.result)));
  const records = [];
  for (const { name } of await indexedDB.databases()) {
    if (!name.startsWith(prefix)) continue;
    const database = await resultOf(indexedDB.open(name));
    for (const store of database.objectStoreNames) {
      records.push(await resultOf(database.transaction(store).objectStore(store).getAll()));
    }
    database.close();
  }
  return JSON.stringify(records);
})"""


def wait_until_stored(page: Any, storage: Literal["cache", "outbox"], text: str) -> None:
    """Wait until the records of the cache or of the outbox contain a text.

    Args:
        page: A page of Playwright, or a tab of WebDriver.
        storage: Where to look. A client's own write is in the outbox before it is in the cache.
        text: The text to find in the records' JSON. Use a value and not a field name: the cache
            stores the names of the fields that the node fills in, even if a watch matches no key.
    """
    read = f"{_RECORDS}('nuntwist {storage}')"
    wait_until(lambda: text in page.evaluate(read), f"{text} to be in the {storage}")
