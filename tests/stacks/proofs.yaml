services:
  db:
    image: postgres:15
    volumes: ["rows:/rows"]
    x-skep:
      backup: "@daily"
      backup_timezone: Europe/Berlin
      backup_dump: pg_dump shop
      backup_load: psql shop
      backup_drill: "@weekly"
      backup_drill_command: psql -c 'select 1' shop
      spare_image: none
  web:
    image: shop:1
    x-skep:
      routes: ["https://shop.test,port=80,sticky"]
      route_drain: 1m
volumes:
  rows:
