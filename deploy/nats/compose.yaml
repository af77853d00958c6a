# A replica set whose log is in NATS JetStream: three servers, two electable nodes and several
# readers, on one machine. See docs/operations/engines.md.
#
# This file has not been run with a container engine. A test starts real servers and nodes as plain
# processes, with nats.conf and the commands and variables below, and changes only addresses and
# paths. That does not check the images, the network, the volumes or the published ports.
#
# The file .env beside this one holds NUN_USER, NUN_PWD and NATS_PASSWORD. The last one has only
# letters and digits; it is quoted for the server, which might otherwise parse it as a number.
x-nats: &nats
  image: nats:2.15.4
  command: ["-c", "/etc/nats/nats.conf"]
  configs: [{source: nats, target: /etc/nats/nats.conf}]
  restart: unless-stopped

x-password: &password
  NATS_PASSWORD: '"${NATS_PASSWORD:?}"'
  NATS_ROUTES: >-
    ["nats://route:${NATS_PASSWORD:?}@nats1:6222",
    "nats://route:${NATS_PASSWORD:?}@nats2:6222",
    "nats://route:${NATS_PASSWORD:?}@nats3:6222"]

x-node: &node
  build: ../..
  depends_on: [nats1, nats2, nats3]
  # A node that finds no NATS server exits, and is restarted.
  restart: unless-stopped
  stop_grace_period: 1m

x-set: &set
  NUN_USER: ${NUN_USER:?}
  NUN_PWD: ${NUN_PWD:?}
  NUN_SET_NAME: shop
  NUN_OPLOG: nats://shop:${NATS_PASSWORD:?}@nats1:4222,nats2:4222,nats3:4222?monitor=http://nats1:8222,http://nats2:8222,http://nats3:8222

services:
  nats1:
    <<: *nats
    environment: {<<: *password, SERVER_NAME: nats1}
    volumes: ["nats1:/data"]
  nats2:
    <<: *nats
    environment: {<<: *password, SERVER_NAME: nats2}
    volumes: ["nats2:/data"]
  nats3:
    <<: *nats
    environment: {<<: *password, SERVER_NAME: nats3}
    volumes: ["nats3:/data"]
  one:
    <<: *node
    environment: {<<: *set, NUN_EXTERNAL_ADDR: "one:3014"}
    ports: ["127.0.0.1:3013:3013"]
  two:
    <<: *node
    environment: {<<: *set, NUN_EXTERNAL_ADDR: "two:3014"}
    ports: ["127.0.0.1:3113:3013"]
  reader:
    <<: *node
    environment: {<<: *set, NUN_ROLE: reader}
    # Each reader needs an address of its own, and uses the host name of its container.
    command: ["sh", "-c", "NUN_EXTERNAL_ADDR=$$(hostname):3014 exec twistd -n --pidfile= nundb"]
    # Each gets a free port, which `docker compose ps` shows.
    ports: ["127.0.0.1::3013"]
    deploy: {replicas: 2}

configs:
  nats: {file: ./nats.conf}

volumes:
  nats1:
  nats2:
  nats3:
