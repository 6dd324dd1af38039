services:
  cache:
    image: redis:7
    environment: {SIZE: small, POLICY: lru}
