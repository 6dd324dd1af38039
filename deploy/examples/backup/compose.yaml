# PostgreSQL with a nightly dump in a restic repository on another node.
#
#   skep build -t localhost/backup-tools .
#   skep stack deploy -c compose.yaml shop
#   skep job run shop_dump               # dumps now
#   skep service scale shop_restore=1    # overwrites the tables from the newest dump; scale it back to 0 afterwards
x-tools: &tools
  image: localhost/backup-tools
  entrypoint: [sh, -ec]
  environment:
    PGHOST: db
    PGUSER: postgres
    RESTIC_REPOSITORY: /repository
    RESTIC_PASSWORD_FILE: /run/secrets/restic_password
  secrets: [db_password, restic_password]
  volumes: ["repository:/repository"]

services:
  db:
    image: postgres:16-alpine
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    secrets: [db_password]
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck:
      test: [CMD, pg_isready, -h, 127.0.0.1]
      interval: 2s
      start_period: 2m

  dump:
    <<: *tools
    # Through a file: in a pipe, restic would save a dump that has broken off.
    command:
      - |
        test -e /repository/config || restic init
        pg_dump --format custom --compress 0 --file /tmp/db.dump
        restic backup --host db /tmp/db.dump
        restic forget --keep-last 3 --keep-daily 7 --keep-weekly 8 --prune
    deploy:
      mode: replicated-job
    x-skep:
      schedule: "0 3 * * *"
      schedule_timezone: Europe/Berlin
      max_run_time: 2h
      affinity: away=db
      secret_env: {PGPASSWORD: db_password}

  restore:
    <<: *tools
    command:
      - |
        restic dump latest /tmp/db.dump >/tmp/db.dump
        pg_restore --dbname postgres --clean --if-exists --single-transaction /tmp/db.dump
    deploy:
      mode: replicated-job
      replicas: 0
      restart_policy: {condition: none}
    x-skep:
      secret_env: {PGPASSWORD: db_password}

volumes:
  data: {}
  repository: {}

secrets:
  db_password: {file: ./db_password.txt}
  restic_password: {file: ./restic_password.txt}
