scope: postgres

# Not `etcd3`: with it, a former primary can overwrite the leader key when its node returns (Patroni before 3.0.3).
etcd:
  # The service's VIP. Patroni caches addresses for ten minutes, and those of single members change with each update.
  host: etcd:2379
  use_proxies: true

restapi:
  listen: 0.0.0.0:8008

postgresql:
  listen: 0.0.0.0:5432
  bin_dir: /usr/lib/postgresql/15/bin
  data_dir: /data/postgres
  pgpass: /tmp/pgpass
  use_unix_socket: true
  authentication:
    superuser: {username: postgres}
    replication: {username: replicator}
  parameters:
    unix_socket_directories: /var/run/postgresql
  pg_hba:
    - local all all peer
    - host all all all scram-sha-256
    - host replication replicator all scram-sha-256
  basebackup: {checkpoint: fast}

# Only the first start reads this. Change it later with `patronictl edit-config`.
bootstrap:
  initdb: [data-checksums, encoding: UTF8, locale: C.UTF-8]
  dcs:
    # A lost primary is replaced after `ttl` seconds. It must be at least loop_wait + 2 * retry_timeout.
    ttl: 20
    loop_wait: 2
    retry_timeout: 9
    # A commit waits until a second member has it, and only that member may take over.
    synchronous_mode: true
    synchronous_mode_strict: true
    # Without etcd, the primary stays as long as it reaches all members.
    failsafe_mode: true
    postgresql:
      use_pg_rewind: true
      parameters:
        # What a member may miss while it is away, and still catch up by itself.
        wal_keep_size: 2GB
