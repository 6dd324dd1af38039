version: "3.8"
services:
  web:
    image: nginx:1.27
    command: nginx -g 'daemon off;'
    environment: [A=1, B=, C=x=y]
    labels: [tier=front]
    ports: ["80", "8080:80", "5353:53/udp", "9000-9002:9000-9002"]
    volumes: ["pages:/srv:ro", "./parts:/parts", "~/logs:/logs", /cache]
    tmpfs: /run
    networks: [front]
    secrets: [password]
    configs: [motd]
    depends_on: [db]
    extra_hosts: ["mail:192.0.2.25"]
    dns: 192.0.2.53
    sysctls: [net.core.somaxconn=1024]
    ulimits: {nproc: 512}
    healthcheck: {test: curl -f localhost}
  db:
    image: postgres:15
    container_name: db
    restart: unless-stopped
    mem_limit: 512m
    cpus: 0.5
    shm_size: 128m
networks:
  front:
volumes:
  pages:
secrets:
  password: {file: parts/password.txt}
configs:
  motd: {external: true}
