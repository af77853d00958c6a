"""No client can publish under the public name of another session."""

from hashlib import sha256

from tests.support.memory_sets.forwarding_set import formed


def test_a_sender_cannot_be_forged_on_any_node() -> None:
    nodes, ann = formed(), sha256(b"secret of ann").hexdigest()[:32]
    watcher = nodes.nodes[3].page("d", "t")
    watcher.call("watch", patterns=["chat"])

    def senders() -> list[str]:
        nodes.run(0.1)
        return [message["params"]["from"] for message in watcher.messages() if "params" in message]

    for node in nodes.nodes.values():
        node.page("d", "t", session="secret of ann").call("publish", key="chat", value=1)
        assert senders() == [ann]
        for names in ({"client": ann}, {"client": ann, "session": "mal"}, {"session": ann}):
            node.page("d", "t", **names).call("publish", key="chat", value=1)
        for more in ("", f',"from":"{ann}"', f',"session":"{ann}"'):
            body, path = f'{{"key":"chat","value":1{more}}}', b"/v1/db/d/publish?token=t"
            node.request(b"POST", body, path, b"Content-Type: application/json")
        others = [sha256(secret.encode()).hexdigest()[:32] for secret in ("mal", ann)]
        assert senders() == ["", *others, ""]
