# An application behind Caddy; see docs/operations/domain.md. Only Caddy publishes ports.
name: application

services:
  caddy:
    image: caddy:2
    restart: unless-stopped
    ports: ["80:80", "443:443", "443:443/udp"]
    environment:
      DOMAIN: ${DOMAIN:?set DOMAIN in .env}
      NODE_ADDRESS: node:3013
      ACCOUNTS_ADDRESS: accounts:3020
    volumes:
      - ../../nuntwist/cli/domain/templates/Caddyfile:/etc/caddy/Caddyfile:ro
      - certificates:/data
  node:
    build: ../..
    restart: unless-stopped
    stop_grace_period: 1m
    env_file: ../../nuntwist.env
    environment:
      NUN_APP: /app
      NUN_DEPLOY_RULES: single-node
      NUN_ACCOUNTS_URL: http://accounts:3020
      NUN_WS_ADDR: "off"
      NUN_TCP_ADDR: "off"
      NUN_TRUSTED_PROXIES: 172.30.13.0/24
    volumes: ["${RELEASE:?set RELEASE in .env}:/app:ro", "node:/data"]
  accounts:
    profiles: [accounts]
    build: { context: ../.., target: accounts }
    restart: unless-stopped
    env_file: .env
    environment:
      ACCOUNTS_ORIGIN: https://${DOMAIN}
      ACCOUNTS_NODE: http://node:3013
      NUN_APP: /app
    volumes: ["${RELEASE}:/app:ro", "accounts:/data"]

networks:
  default:
    # Without IPv6 here, Docker would hide the address of each IPv6 client behind its own.
    enable_ipv6: true
    ipam:
      config: [{ subnet: 172.30.13.0/24 }, { subnet: "fd00:3013::/64" }]

volumes:
  certificates:
  node:
  accounts:
