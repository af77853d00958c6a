from nuntwist.config import NodeConfig as NodeConfig
from nuntwist.operations.in_process.local_database import LocalDatabase as LocalDatabase
from nuntwist.server.service import NodeService as NodeService

__version__: str
