"""docs/reference/json.md explains every parameter, and its example conversations are accurate."""

import re

from nuntwist.testing import MemoryNode
from tests.support.documents import ROOT, block, blocks

PAGE = ROOT / "docs/reference/json.md"


def test_each_parameter_is_explained() -> None:
    for method in MemoryNode().node.core.registry.methods.values():
        fields = method.params.__struct_encode_fields__
        assert set(re.findall(r"\w+", method.takes)) <= set(fields)
        assert [name for name in fields if not re.search(rf"`\[?{name}\b", PAGE.read_text())] == []


def test_the_documented_conversations_match_the_node() -> None:
    node, opaque = MemoryNode(), dict[str, str]()
    node.admin("create-db board board-token")

    def short(found: re.Match[str]) -> str:
        letter = found[1][0].upper()
        count = sum(name[0] == letter for name in opaque.values())
        return f'"{found[1]}":"{opaque.setdefault(found[2], f"{letter}{count + 1}")}"'

    first, second = blocks(PAGE, "conversation", "The JSON dialect")
    queries = block(PAGE, "conversation", "Queries")
    for text in (first, second, queries):
        line = node.tcp()
        line.send("hello v1")
        for exchange in text.split("→ ")[1:]:
            request, _, responses = exchange.partition("\n")
            for real, name in opaque.items():
                request = request.replace(f'"{name}"', f'"{real}"')
            received = re.sub(r'"(version|position)":"(.*?)"', short, line.ask(request))
            received = re.sub(r'"query [0-9a-f]+"', '"W1"', received)
            assert received.replace('{"jsonrpc":"2.0",', "← {") == responses
        line.close()
