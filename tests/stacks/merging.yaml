include: [parts/cache.yaml]
x-defaults: &defaults
  stop_grace_period: 5s
  environment: {LEVEL: info, REGION: west}
services:
  web:
    <<: *defaults
    image: web:1
    command: [serve, --debug]
    ports: ["8080:80"]
    dns: [192.0.2.53]
    volumes: ["/srv/test:/data"]
  sessions:
    extends: {file: parts/cache.yaml, service: cache}
    environment: {SIZE: large}
  debug:
    image: busybox
    profiles: [debug]
