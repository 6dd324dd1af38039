services:
  web:
    image: web:2
    command: [serve]
    environment: [LEVEL=warn]
    ports: ["8443:443"]
    dns: !reset []
    volumes: ["/srv/live:/data"]
