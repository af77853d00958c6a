"""Recognises the environment variables that Kubernetes sets for each service of a namespace.

Their names begin with the name of the service, so those of ``nun-db`` or ``accounts`` look like
misspelt settings. No setting may have a name of these forms.
"""

import re
from typing import Final

_NAME: Final = re.compile(
    r"\w+_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?)"
)
_SCHEMES: Final = ("tcp://", "udp://", "sctp://")


def is_service_link(name: str, value: str) -> bool:
    """Whether a variable describes a service of Kubernetes. ``NUN_PORT=tcp://10.0.0.1:80`` does,
    whereas ``NUN_PORT=80`` is somebody's attempt to set a port."""
    if name.endswith("_PORT") and value.startswith(_SCHEMES):
        return True
    return _NAME.fullmatch(name) is not None
