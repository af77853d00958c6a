from nuntwist.composition import NodeService as NodeService
from nuntwist.config import NodeConfig as NodeConfig
from nuntwist.model.plugin_arguments.local_database import LocalDatabase as LocalDatabase
from nuntwist.tap import make_tac_service as make_tac_service

__version__: str
