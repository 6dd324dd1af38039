services:
  web:
    image: ${IMAGE:-web:1$SUFFIX}
    ports:
      - ${PORT:-80$SUFFIX}:80
    environment:
      URL: ${URL:-${BASE:-https://shop.test$SUFFIX}}
    deploy:
      replicas: ${REPLICAS:-2$SUFFIX}
