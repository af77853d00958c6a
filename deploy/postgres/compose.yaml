# An application as several instances on PostgreSQL and S3, behind Caddy. See
# docs/operations/instances.md, which also shows the file .env that belongs beside this one.
#
# This file was run with Docker Compose on Podman, with images built from Debian in place of those
# below, and without the memory limits. The tests run its services as plain processes.
x-app: &app
  build: ${APP:?}
  # The file has the admin, the cluster secret, the mail server and the secrets of the functions.
  env_file: .env
  depends_on:
    postgres: {condition: service_healthy}
    bucket: {condition: service_completed_successfully}
    s3: {condition: service_started}

x-settings: &settings
  NUN_OPLOG: postgresql://nuntwist:${POSTGRES_PASSWORD:?}@postgres:5432/nuntwist
  NUN_FILES: s3://app/files
  NUN_S3_API_URL: http://s3:8333
  NUN_S3_KEY_ID: nuntwist
  NUN_S3_SECRET_KEY: ${S3_PASSWORD:?}
  NUN_TRUSTED_PROXIES: 172.29.93.0/24
  ACCOUNTS_ORIGIN: https://${DOMAIN:?}

services:
  app:
    <<: *app
    environment: *settings
    # An instance divides this memory among its data and its clients.
    mem_limit: 1g
    restart: unless-stopped
    stop_grace_period: 1m
    deploy: {replicas: 3}

  # This runs only on demand: docker compose run --build --rm release
  release:
    <<: *app
    profiles: [release]
    environment: {<<: *settings, NUN_URL: "http://app:3013"}
    command: ["sh", "-c", "nun-db apply --check && nun-db apply"]
    mem_limit: 1g

  caddy:
    image: caddy:2.11
    environment: {DOMAIN: "${DOMAIN:?}"}
    ports: ["80:80", "443:443"]
    volumes: ["./Caddyfile:/etc/caddy/Caddyfile:ro", "caddy:/data"]
    restart: unless-stopped

  postgres:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: "${POSTGRES_PASSWORD:?}"}
    configs: [{source: role, target: /docker-entrypoint-initdb.d/role.sql}]
    volumes: ["postgres:/var/lib/postgresql/data"]
    healthcheck: {test: "pg_isready --host 127.0.0.1 --username nuntwist", interval: 2s, retries: 30}
    restart: unless-stopped

  # SeaweedFS has several ports on which anyone can read files or become its admin, so it gets no
  # network. The service s3 reaches it through a Unix socket.
  seaweedfs:
    image: chrislusf/seaweedfs:4.18
    network_mode: none
    command:
      - server
      - -dir=/data
      - -ip=127.0.0.1
      - -master.telemetry=false
      - -s3
      - -s3.localSocket=/data/s3.sock
      - -s3.port.iceberg=0
    environment: {AWS_ACCESS_KEY_ID: nuntwist, AWS_SECRET_ACCESS_KEY: "${S3_PASSWORD:?}"}
    volumes: ["s3:/data"]
    healthcheck: {test: "wget -q -O /dev/null http://127.0.0.1:8333/healthz", interval: 2s, retries: 30}
    restart: unless-stopped

  s3:
    image: caddy:2.11
    configs: [{source: s3, target: /etc/caddy/Caddyfile}]
    volumes: ["s3:/seaweedfs:ro"]
    # Podman gives an empty volume to the user of each container that starts with it.
    depends_on:
      seaweedfs: {condition: service_healthy}
    restart: unless-stopped

  bucket:
    image: chrislusf/seaweedfs:4.18
    network_mode: service:seaweedfs
    entrypoint: ["sh", "-c", "echo s3.bucket.create -name app | weed shell -master=127.0.0.1:9333"]
    depends_on:
      seaweedfs: {condition: service_healthy}

  # For a trial only: this sends no mail, and shows the sign-in codes without a password.
  mail:
    image: axllent/mailpit:v1.27
    profiles: [mail]
    ports: ["127.0.0.1:8025:8025"]

configs:
  # The application is no superuser. The superuser can log in only inside the container.
  role:
    content: |
      CREATE ROLE nuntwist LOGIN PASSWORD '${POSTGRES_PASSWORD:?}';
      CREATE DATABASE nuntwist OWNER nuntwist;
      ALTER ROLE postgres PASSWORD NULL;
  # SeaweedFS checks the password in requests for the bucket, but not in those for S3 Tables.
  s3:
    content: |
      {
        admin off
      }
      :8333 {
        @elsewhere not vars_regexp {uri} ^/app([/?]|\z)
        respond @elsewhere 403
        reverse_proxy unix//seaweedfs/s3.sock
      }

networks:
  default:
    ipam: {config: [{subnet: 172.29.93.0/24}]}

volumes:
  caddy:
  postgres:
  s3:
