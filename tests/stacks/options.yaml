services:
  web:
    image: web
    deploy: {resources: {reservations: {cpus: "0.5"}}}
    x-skep:
      routes: ["https://${DOMAIN},port=8000"]
      update_max_error_rate: 0.05
      autoscale: {min: 2, max: 10, cpu: 70}
      affinity: [away=report]
      priority: 100
  report:
    image: report
    deploy: {mode: replicated-job}
    x-skep: {schedule: "0 3 * * *", schedule_timezone: Europe/Berlin, max_run_time: 1h}
  blog:
    image: blog
    deploy:
      labels:
        - traefik.enable=true
        - traefik.http.routers.blog.rule=Host(`blog.${DOMAIN}`)
        - traefik.http.services.blog.loadbalancer.server.port=80
