# Three nodes that are one database, on one machine; see docs/operations/node.md.
# nuntwist.env holds NUN_USER and NUN_PWD. The health check is that of the Dockerfile.
x-node: &node
  build: .
  env_file: nuntwist.env
  restart: unless-stopped
  # A node writes a snapshot before it ends.
  stop_grace_period: 1m

x-set: &set
  NUN_REPLICATE_ADDR: one:3014,two:3014,three:3014

services:
  one:
    <<: *node
    environment:
      <<: *set
      NUN_EXTERNAL_ADDR: one:3014
    ports: ["127.0.0.1:3012:3012", "127.0.0.1:3013:3013"]
    volumes: ["one:/data"]
  two:
    <<: *node
    environment:
      <<: *set
      NUN_EXTERNAL_ADDR: two:3014
    ports: ["127.0.0.1:3112:3012", "127.0.0.1:3113:3013"]
    volumes: ["two:/data"]
  three:
    <<: *node
    environment:
      <<: *set
      NUN_EXTERNAL_ADDR: three:3014
    ports: ["127.0.0.1:3212:3012", "127.0.0.1:3213:3013"]
    volumes: ["three:/data"]

volumes:
  one:
  two:
  three:
