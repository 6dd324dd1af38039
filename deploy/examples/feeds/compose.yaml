services:
  web:
    image: miniflux/miniflux:${WEB_VERSION:-2.2.5}
    environment:
      DATABASE_URL_FILE: /run/secrets/db-url
      RUN_MIGRATIONS: "1"
      CREATE_ADMIN: "1"
      ADMIN_USERNAME: admin
      ADMIN_PASSWORD_FILE: /run/secrets/admin-password
    secrets: [db-url, admin-password]
    depends_on:
      db: {condition: service_healthy}
    deploy:
      update_config: {order: start-first, failure_action: rollback}
    x-skep:
      routes: ["https://${SITE:-feeds.test},port=8080,compress"]

  db:
    image: postgres:16-alpine
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/db-password
    secrets: [db-password]
    volumes: ["rows:/var/lib/postgresql/data"]
    healthcheck:
      test: ["CMD", "pg_isready", "-h", "127.0.0.1", "-U", "postgres"]
      interval: 5s
      start_period: 1m
    x-skep:
      backup: "@hourly"

volumes:
  rows: {}

secrets:
  admin-password: {external: true}
  db-password: {external: true}
  db-url: {external: true}
