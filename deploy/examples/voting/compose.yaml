# Docker's sample application: two web pages, a queue, a worker and a database.
# Its images expect the host names redis and db, and the password postgres.
services:
  vote:
    image: dockersamples/examplevotingapp_vote
    ports: ["5000:80"]
    networks: [front]
    depends_on: [redis]
    deploy:
      replicas: 2
      update_config: {parallelism: 2, order: start-first}

  result:
    image: dockersamples/examplevotingapp_result
    ports: ["5001:80"]
    networks: [front, back]
    depends_on:
      db: {condition: service_healthy}

  worker:
    image: dockersamples/examplevotingapp_worker
    networks: [front, back]
    depends_on:
      db: {condition: service_healthy}
      redis: {condition: service_started}
    deploy:
      replicas: 2
      placement:
        constraints: [node.platform.os==linux]
      restart_policy: {condition: on-failure, delay: 5s, max_attempts: 3}

  redis:
    image: redis:7-alpine
    networks: [front]

  db:
    image: postgres:16-alpine
    networks: [back]
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/db-password
    secrets: [db-password]
    volumes: ["db-files:/var/lib/postgresql/data"]
    healthcheck:
      test: ["CMD", "pg_isready", "-U", "postgres"]
      interval: 5s
      start_period: 1m
      retries: 10
    deploy:
      placement:
        constraints: [node.role==manager]

networks:
  front: {}
  back: {internal: true}

volumes:
  db-files: {}

secrets:
  db-password:
    file: ./db-password.txt
