"""Clients borrow the memory that the data does not use, and return it when the data grows."""

from nuntwist.base.limits import Limits
from nuntwist.net.connection_limits import PolicySettings
from nuntwist.testing import MemoryNode

MINIMUM = 100_000
LOAN = 1_000_000


def lending_node() -> MemoryNode:
    limits = Limits(memory=4 * LOAN + 50_000, index_total=0, client_loan=LOAN, watch_total=MINIMUM)
    return MemoryNode(
        limits=limits, policy=PolicySettings(input_total=MINIMUM, unread_total=MINIMUM)
    )


def test_buffers_share_the_loan_but_take_nothing_from_watches() -> None:
    node = lending_node()
    assert node.policy.output_memory.limit == MINIMUM + LOAN
    node.policy.input_memory.set_size(node.tcp().protocol, MINIMUM + LOAN)
    assert node.policy.output_memory.limit == MINIMUM
    assert node.core.pipeline.subscriptions.limit == MINIMUM + LOAN * 3 // 4


def test_growing_data_takes_the_loan_back() -> None:
    node = lending_node()
    admin = node.admin("create-db d t", "use-db d t")
    watcher = node.admin("use-db d t")
    for number in range(100):
        assert watcher.ask(f"watch {number:x<4000}") == "ok \n"
    sender = node.tcp()
    node.policy.input_memory.set_size(sender.protocol, 5 * MINIMUM)
    assert not sender.closed
    for number in range(385):
        assert admin.ask(f"set {number} {'x' * 10_000}") == "ok \n"
    assert node.policy.input_memory.total == 0
    assert node.core.pipeline.subscriptions.total == 0
