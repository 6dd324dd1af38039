# Three replicas of the built-in image behind one port: curl http://NODE:8080/
services:
  hello:
    image: skep/hello
    ports:
      - "${HELLO_PORT:-8080}:80"
    deploy:
      replicas: 3
      update_config:
        parallelism: 1
        order: start-first
