services:
  web:
    image: web
    environment:
      HASH: ${ABSENT:-$2y$10$abc.D/e}
