from nuntwist.config import NodeConfig as NodeConfig
from nuntwist.server.service import NodeService as NodeService

__version__: str
