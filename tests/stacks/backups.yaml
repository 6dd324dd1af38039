x-skep: {backup: "@daily", backup_keep: "last=3,daily=14"}
services:
  db:
    image: postgres:15
    volumes: ["rows:/rows", "/srv/uploads:/uploads"]
    x-skep: {backup: "0 * * * *", backup_bind: [/uploads], volume_writers: one, on_volume_loss: wait}
  cache:
    image: redis:7
    volumes: ["cache:/data"]
    x-skep: {backup: auto}
volumes:
  rows:
  cache:
