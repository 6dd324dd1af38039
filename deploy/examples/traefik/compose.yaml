# Traefik finds services by their labels. It needs the API of a manager, and the read-only socket is enough.
services:
  traefik:
    image: traefik:v3
    command:
      - --providers.swarm.endpoint=unix:///var/run/docker.sock
      - --providers.swarm.exposedByDefault=false
      - --providers.swarm.refreshSeconds=${REFRESH:-15s}
      - --entrypoints.web.address=:8000
      - --global.checkNewVersion=false
      - --global.sendAnonymousUsage=false
    user: "65534:65534"
    ports:
      - "80:8000"
    volumes:
      - /run/skep/docker-ro.sock:/var/run/docker.sock:ro
    deploy:
      placement:
        constraints: [node.role == manager]

  hello:
    image: skep/hello
    deploy:
      replicas: 2
      labels:
        traefik.enable: "true"
        traefik.http.routers.hello.rule: PathPrefix(`/`)
        traefik.http.services.hello.loadbalancer.server.port: "80"
