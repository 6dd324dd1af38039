x-app: &app
  image: localhost/${STACK:-shop}
  build: .
  init: true
  secrets: [db-password]

services:
  migrate:
    <<: *app
    command: python app.py migrate
    depends_on:
      db: {condition: service_healthy}

  web:
    <<: *app
    depends_on:
      migrate: {condition: service_completed_successfully}
    healthcheck:
      test: python app.py check
      start_period: 1m
      start_interval: 1s
    deploy:
      update_config: {order: start-first}
    x-skep:
      routes: ["https://${SITE:-shop.test},port=8000"]

  worker:
    <<: *app
    command: python app.py work
    depends_on:
      migrate: {condition: service_completed_successfully}

  db:
    image: postgres:16-alpine
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/db-password
    secrets: [db-password]
    volumes: ["rows:/var/lib/postgresql/data"]
    healthcheck:
      test: pg_isready -h 127.0.0.1 -U postgres
      interval: 5s
      start_period: 1m
    x-skep:
      backup: "@hourly"

volumes:
  rows: {}

secrets:
  db-password: {external: true}
