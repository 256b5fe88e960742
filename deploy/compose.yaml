# A whole cluster on one host: three coordinators, three cache nodes, an S3 store with sample data, a mount,
# Prometheus and Grafana. docs/start/install.md describes it.
#
#   docker compose -f deploy/compose.yaml up --detach --wait
#   docker compose -f deploy/compose.yaml exec mount ls -R /mnt/data
name: millpond

x-coordinators: &coordinators coordinator-1:7000,coordinator-2:7000,coordinator-3:7000

x-millpond: &millpond
  image: ${MILLPOND_IMAGE:-millpond:0.10.0}
  # The image is built here. A public image of the same name would be somebody else's.
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped

x-health: &health
  interval: 5s
  timeout: 5s
  retries: 5
  start_period: 2m

x-coordinator: &coordinator
  <<: *millpond
  command:
    - millpond-coordinator
    - --peers
    - *coordinators
    - --secret-file=/run/group/secret
    - --admin=0.0.0.0:7001
    - --insecure-plaintext
  depends_on:
    group-secret: {condition: service_completed_successfully}
  healthcheck: {<<: *health, test: [CMD, /compose/ready, "7001"]}
  mem_limit: 256m
  cpus: 1
  stop_grace_period: 30s

x-node: &node
  <<: *millpond
  # The node takes a quarter of mem_limit for blocks. The rest is page cache for its disk tier.
  command:
    - millpond-cache-node
    - --join
    - *coordinators
    - --token-file=/run/node/token
    - --disk-capacity=${NODE_DISK:-2GiB}
    - --admin=0.0.0.0:7101
    - --insecure-plaintext
  depends_on:
    bootstrap: {condition: service_completed_successfully}
  healthcheck: {<<: *health, test: [CMD, /compose/ready, "7101"]}
  mem_limit: ${NODE_MEMORY:-512m}
  cpus: 1
  stop_grace_period: 60s

x-job: &job
  <<: *millpond
  # New volumes belong to root. The job hands its files to the user of the servers.
  user: "0:0"
  cap_add: [CHOWN]
  restart: "no"

# The store is reachable only from these containers.
x-store-keys: &store-keys
  AWS_ACCESS_KEY_ID: ${STORE_ACCESS_KEY:-sample}
  AWS_SECRET_ACCESS_KEY: ${STORE_SECRET_KEY:-sample-secret}

x-scripts: &scripts ./compose:/compose:ro,z

services:
  group-secret:
    <<: *job
    # All other services wait for this one, so the image is built once.
    build: {context: .., dockerfile: deploy/Containerfile}
    command: [/compose/bootstrap, secret]
    network_mode: none
    volumes: [*scripts, "group-secret:/run/group"]

  coordinator-1:
    <<: *coordinator
    environment: {MILLPOND_ADVERTISE: "coordinator-1:7000"}
    volumes: [*scripts, "group-secret:/run/group:ro", "coordinator-1:/var/lib/millpond"]
    ports: ["127.0.0.1:${DASHBOARD_PORT:-7001}:7001"]
  coordinator-2:
    <<: *coordinator
    environment: {MILLPOND_ADVERTISE: "coordinator-2:7000"}
    volumes: [*scripts, "group-secret:/run/group:ro", "coordinator-2:/var/lib/millpond"]
  coordinator-3:
    <<: *coordinator
    environment: {MILLPOND_ADVERTISE: "coordinator-3:7000"}
    volumes: [*scripts, "group-secret:/run/group:ro", "coordinator-3:/var/lib/millpond"]

  store:
    image: &seaweedfs chrislusf/seaweedfs:4.18
    entrypoint: [weed, -logtostderr]
    # Only S3 listens on the network: the other servers of SeaweedFS ask for no key.
    command:
      - server
      - -dir=/data
      - -ip=127.0.0.1
      - -ip.bind=127.0.0.1
      - -master.peers=none
      - -master.telemetry=false
      - -master.volumeSizeLimitMB=1024
      - -volume.max=32
      - -volume.preStopSeconds=0
      - -s3
      - -s3.ip.bind=0.0.0.0
      - -s3.port.iceberg=0
    environment: *store-keys
    volumes: ["store:/data"]
    healthcheck: {<<: *health, test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:8333/healthz"]}
    restart: unless-stopped
    stop_grace_period: 30s

  bucket:
    image: *seaweedfs
    entrypoint: [sh, -c]
    command:
      - >-
        echo s3.bucket.list | weed shell -master=127.0.0.1:9333 | grep -w sample ||
        echo s3.bucket.create -name sample | weed shell -master=127.0.0.1:9333
    network_mode: service:store
    depends_on:
      store: {condition: service_healthy}

  bootstrap:
    <<: *job
    command: [/compose/bootstrap, cluster]
    # A coordinator trusts root on its own loopback address, so the first tokens need no token.
    network_mode: service:coordinator-1
    environment: *store-keys
    tmpfs: [/tmp]
    volumes: [*scripts, "node-token:/run/node", "client-token:/run/client"]
    depends_on:
      coordinator-1: {condition: service_healthy}
      coordinator-2: {condition: service_healthy}
      coordinator-3: {condition: service_healthy}
      bucket: {condition: service_completed_successfully}

  node-1:
    <<: *node
    volumes: [*scripts, "node-token:/run/node:ro", "node-1:/var/lib/millpond"]
  node-2:
    <<: *node
    volumes: [*scripts, "node-token:/run/node:ro", "node-2:/var/lib/millpond"]
  node-3:
    <<: *node
    volumes: [*scripts, "node-token:/run/node:ro", "node-3:/var/lib/millpond"]

  mount:
    <<: *millpond
    # mkdir fails if a killed container has left its mount on the host. `millpond mount` replaces that.
    entrypoint: [sh, -c, 'mkdir -p /mnt/data; exec "$$@"', sh]
    command:
      - millpond
      - mount
      - coordinator-1:7000,coordinator-2:7000,coordinator-3:7000/data
      - /mnt/data
      - --token-file=/run/client/token
      - --supervise
      - --allow-other
      - --admin=0.0.0.0:7201
      - --insecure-plaintext
    # Mounting needs root with SYS_ADMIN, and Docker's AppArmor profile forbids it. DAC_OVERRIDE lets root use the token
    # and the state directory, which belong to the image's user. With SYS_PTRACE the mount sees that a program of another
    # user was killed, and keeps the stored file. For programs in other containers it also needs `pid: host`.
    user: "0:0"
    cap_add: [SYS_ADMIN, SYS_PTRACE, DAC_OVERRIDE]
    devices: [/dev/fuse]
    security_opt: ["no-new-privileges:true", "apparmor:unconfined"]
    volumes: [*scripts, "client-token:/run/client:ro", "mount:/var/lib/millpond", {type: tmpfs, target: /mnt}]
    depends_on:
      node-1: {condition: service_healthy}
      node-2: {condition: service_healthy}
      node-3: {condition: service_healthy}
    healthcheck: {<<: *health, test: [CMD, /compose/ready, "7201"]}
    mem_limit: 1g
    stop_grace_period: 30s

  prometheus:
    image: prom/prometheus:v3.5.0
    command: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus]
    volumes:
      - ./compose/prometheus.yml:/etc/prometheus/prometheus.yml:ro,z
      - ./monitoring/alerts.yml:/etc/prometheus/alerts.yml:ro,z
      - prometheus:/prometheus
    ports: ["127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"]
    healthcheck: {<<: *health, test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:9090/-/ready"]}
    restart: unless-stopped
    stop_grace_period: 30s

  grafana:
    image: grafana/grafana:12.1.0
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/cluster.json
    volumes:
      - ./compose/grafana/datasources.yml:/etc/grafana/provisioning/datasources/millpond.yml:ro,z
      - ./compose/grafana/dashboards.yml:/etc/grafana/provisioning/dashboards/millpond.yml:ro,z
      - ./monitoring/dashboards:/etc/grafana/dashboards:ro,z
    ports: ["127.0.0.1:${GRAFANA_PORT:-3000}:3000"]
    healthcheck: {<<: *health, test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:3000/api/health"]}
    restart: unless-stopped

volumes:
  group-secret:
  node-token:
  client-token:
  coordinator-1:
  coordinator-2:
  coordinator-3:
  node-1:
  node-2:
  node-3:
  mount:
  store:
  prometheus:
