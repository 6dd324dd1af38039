services:
  api:
    image: api:2
    entrypoint: [/api]
    command: [--port, "8000"]
    user: "100:100"
    hostname: "api-{{.Task.Slot}}"
    init: true
    read_only: true
    cap_add: [NET_BIND_SERVICE]
    cap_drop: [ALL]
    stop_signal: SIGINT
    stop_grace_period: 1m30s
    environment: {NUMBER: 1, FLAG: true, WORD: "no"}
    ports:
      - {target: 8000, published: 8000, protocol: tcp, mode: host}
    volumes:
      - {type: volume, source: share, target: /share, volume: {nocopy: true}}
      - {type: bind, source: /etc/ssl, target: /etc/ssl, read_only: true}
      - {type: tmpfs, target: /tmp, tmpfs: {size: 16m}}
    networks:
      back: {aliases: [backend]}
    secrets:
      - {source: password, target: key, uid: "100", mode: 0400}
    ulimits:
      nofile: {soft: 1024, hard: 4096}
    healthcheck: {test: [CMD, /api, check], interval: 5s, timeout: 2s, retries: 3, start_period: 1m}
    logging: {driver: json-file, options: {max-size: 10m}}
    deploy:
      replicas: 3
      labels: {team: shop}
      placement:
        constraints: [node.role == worker]
        preferences: [{spread: node.labels.zone}]
        max_replicas_per_node: 1
      resources:
        limits: {cpus: "1.5", memory: 1G, pids: 200}
        reservations: {cpus: "0.25", memory: 64M}
      restart_policy: {condition: on-failure, delay: 2s, max_attempts: 5, window: 2m}
      update_config: {parallelism: 2, delay: 10s, failure_action: rollback, monitor: 30s, max_failure_ratio: 0.2}
      rollback_config: {parallelism: 0, order: stop-first}
  agent:
    image: agent
    deploy: {mode: global, endpoint_mode: dnsrr}
networks:
  back:
    driver: overlay
    attachable: true
    internal: true
    ipam: {config: [{subnet: 10.20.0.0/24}]}
volumes:
  share:
    driver_opts: {type: nfs, o: addr=192.0.2.1, device: ":/share"}
secrets:
  password: {external: true, name: api-password}
