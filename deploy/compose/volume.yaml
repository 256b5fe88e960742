# Adds PostgreSQL and a formatted volume to compose.yaml, and mounts that in place of the sample data:
#
#   docker compose -f deploy/compose.yaml -f deploy/compose/volume.yaml up --detach --wait
#
# Like the store, the database is reachable only from these containers, and has no TLS. See docs/optional/volumes.md.
services:
  database:
    image: postgres:17
    environment:
      POSTGRES_USER: pond
      POSTGRES_PASSWORD: &password ${DATABASE_PASSWORD:-sample-password}
    volumes: ["database:/var/lib/postgresql/data"]
    healthcheck: {test: [CMD, pg_isready, --host=127.0.0.1, --username=pond], interval: 5s, start_period: 2m}
    restart: unless-stopped

  bootstrap:
    command: [sh, -c, /compose/bootstrap cluster && /compose/bootstrap volume]
    environment: {PGPASSWORD: *password}
    depends_on:
      database: {condition: service_healthy}

  # Backups of the database pass through a temporary file, and /tmp is read-only in these containers.
  node-1: {environment: &temporary {TMPDIR: /var/lib/millpond}}
  node-2: {environment: *temporary}
  node-3: {environment: *temporary}

  mount:
    environment: *temporary
    command:
      - millpond
      - mount
      - coordinator-1:7000,coordinator-2:7000,coordinator-3:7000/home
      - /mnt/data
      - --token-file=/run/client/token
      - --supervise
      - --allow-other
      - --admin=0.0.0.0:7201
      - --insecure-plaintext

volumes:
  database:
