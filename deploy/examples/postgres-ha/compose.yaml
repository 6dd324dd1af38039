# PostgreSQL that loses no committed transaction with a node. README.md explains it.
x-image: &image
  image: localhost/postgres-ha
  build: .

# A new task counts as running once it has joined the others, so an update or a reboot stops one member at a time.
x-health: &health
  # A new member first copies the whole database.
  start_period: 24h
  start_interval: 1s
  # skep replaces an unhealthy task. Five minutes outlast any failover.
  interval: 10s
  retries: 30

x-members: &members
  replicas: 3
  placement: {max_replicas_per_node: 1}

services:
  # Decides which member is the primary.
  etcd:
    <<: *image
    hostname: etcd-{{.Task.Slot}}
    command: [sh, /etc/etcd.sh]
    configs:
      - {source: etcd, target: /etc/etcd.sh}
    environment:
      ETCD_NAME: etcd-{{.Task.Slot}}
    networks: [members]
    volumes: ["etcd:/data"]
    healthcheck:
      <<: *health
      test: [CMD, curl, -fsS, "http://127.0.0.1:2379/health"]
    deploy: *members

  # Runs PostgreSQL.
  patroni:
    <<: *image
    hostname: patroni-{{.Task.Slot}}
    command: [patroni, /etc/patroni.yaml]
    configs:
      - {source: patroni, target: /etc/patroni.yaml}
    environment:
      PATRONI_NAME: patroni-{{.Task.Slot}}
      PATRONI_POSTGRESQL_CONNECT_ADDRESS: patroni-{{.Task.Slot}}:5432
      PATRONI_RESTAPI_CONNECT_ADDRESS: patroni-{{.Task.Slot}}:8008
      PATRONICTL_CONFIG_FILE: /etc/patroni.yaml
    secrets: [db-password, db-replication-password]
    networks: [members]
    volumes: ["patroni:/data"]
    shm_size: 256m
    # The primary writes a checkpoint before it hands over.
    stop_grace_period: 2m
    healthcheck:
      <<: *health
      # Patroni also calls a replica ready that cannot follow the primary.
      test: >-
        curl -fsS http://127.0.0.1:8008/readiness && /usr/lib/postgresql/15/bin/psql -Atc
        "select not pg_is_in_recovery() or exists (select from pg_stat_wal_receiver where status = 'streaming')" | grep -q t
    depends_on:
      etcd: {condition: service_healthy}
    deploy: *members
    x-skep:
      secret_env:
        PATRONI_SUPERUSER_PASSWORD: db-password
        PATRONI_REPLICATION_PASSWORD: db-replication-password

  # Passes each connection to the primary.
  db:
    <<: *image
    command: [haproxy, -W, -f, /etc/haproxy.cfg]
    configs:
      - {source: haproxy, target: /etc/haproxy.cfg}
    networks: [default, members]
    healthcheck:
      <<: *health
      test: [CMD, curl, -fsS, "http://127.0.0.1:8008/health"]
    depends_on:
      patroni: {condition: service_healthy}
    deploy:
      replicas: 2
      update_config: {order: start-first}

networks:
  # etcd and Patroni's API ask for no password, so attach nothing else to it.
  members: {}

volumes:
  etcd: {name: "{{.Service.Name}}-{{.Task.Slot}}"}
  patroni: {name: "{{.Service.Name}}-{{.Task.Slot}}"}

configs:
  etcd: {file: ./etcd.sh}
  haproxy: {file: ./haproxy.cfg}
  patroni: {file: ./patroni.yaml}

secrets:
  db-password: {external: true}
  db-replication-password: {external: true}
