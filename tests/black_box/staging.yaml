services:
  db:
    image: postgres:15
    command:
      - /bin/sh
      - -c
      - |
        $START
    volumes: [rows:/rows]
    healthcheck: {test: [CMD, /usr/lib/postgresql/15/bin/pg_isready, -h, 127.0.0.1], interval: 2s, start_period: 60s, start_interval: 500ms}
    deploy:
      placement: {constraints: [node.hostname==$NODE]}
      restart_policy: {delay: 1s}
      update_config: {monitor: 2s}
  migrate:
    image: postgres:15
    command:
      - /usr/lib/postgresql/15/bin/psql
      - postgres://postgres@db?connect_timeout=5
      - -c
      - |
        create table if not exists writes (id uuid);
        drop table if exists migrated;
        create table migrated as select count(*) as rows from writes where to_jsonb(writes) ? 'scrubbed'
    depends_on: {db: {condition: service_healthy}}
  web:
    image: skep/hello
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy: {replicas: 3, update_config: {monitor: 2s}}
volumes:
  rows:
