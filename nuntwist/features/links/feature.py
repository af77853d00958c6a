"""Adds linked sites to a core."""

from nuntwist.core.core import Core
from nuntwist.features.links.dialer import Dial
from nuntwist.features.links.exchange import LinkParts
from nuntwist.features.links.operations import LinkOperations
from nuntwist.features.links.service import Links
from nuntwist.features.links.site_registry import Sites
from nuntwist.features.links.writes import LinkedWrites


def add_links(core: Core, dial: Dial) -> Links:
    """Add the links, their operations, and their part in each write.

    :param dial: opens connections to other sites.
    """
    pipeline = core.pipeline
    sites = Sites(core.state, core.journal, core.node_state, core.secrets.random_bytes)
    parts = LinkParts(
        sites,
        core.journal,
        core.node_state,
        core.history,
        core.indexes,
        pipeline.scheduler,
        core.limits.max_message_bytes,
    )
    links = Links(
        parts=parts,
        catalogue=core.catalogue,
        state=core.state,
        batches=pipeline.batches,
        counters=core.counters,
        dial=dial,
        unseal=core.secrets.unseal,
        clock=core.clock,
    )
    core.writer.use_change_hooks(LinkedWrites(sites, core.clock))
    core.state.entry_listeners.of_drops.append(sites.forget)
    pipeline.session_manager.left_listeners.append(links.session_left)
    core.registry.add(LinkOperations(core.catalogue, links, core.secrets))
    core.add_parts(links)
    return links
