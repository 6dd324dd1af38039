x-app: &app
  image: $APP
  networks: [back]
  stop_grace_period: 3s
  healthcheck: {test: "busybox wget -qO- http://127.0.0.1/health", interval: 2s, timeout: 2s, retries: 2, start_period: 60s, start_interval: 500ms}
  deploy: &deploy
    restart_policy: {delay: 1s}
    update_config: {order: $ORDER, monitor: 2s}
services:
  migrate:
    <<: *app
    command: busybox echo $WEB
  web:
    <<: *app
    environment: [VERSION=$WEB, "NODE={{.Node.Hostname}}"]
    ports: ["$PORT:80"]
    volumes: ["$NODE_FILES:/node:ro"]
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy: {<<: *deploy, replicas: 3}
    x-skep: {routes: ["http://$HOST,port=80"]}
  worker:
    <<: *app
    environment: [VERSION=$WORKER, "NODE={{.Node.Hostname}}"]
    depends_on: {web: {condition: service_healthy}}
networks:
  back: {external: true}
