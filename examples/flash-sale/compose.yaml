# A demonstration: two instances of the flash sale share one stock and one Redis, and the console shows their locks.
#
#   cd examples/flash-sale && docker compose up --build
#
#   http://127.0.0.1:8080/ and http://127.0.0.1:8081/   the sale
#   http://127.0.0.1:8377/                              the console: any user name, password "lockkeeper-demo"
#
# Redis and the sale have no password, so all ports are published on the loopback interface only.
name: lockkeeper

x-sale: &sale
  build: &build
    context: ../..
    dockerfile: examples/flash-sale/Dockerfile
  command: [flash-sale, --listen, "0.0.0.0:8080", --metrics-listen, "0.0.0.0:9464", --runs, "true"]
  environment:
    LOCKKEEPER_URL: redis://redis:6379
    FLASH_SALE_DATABASE: sqlite:/data/stock.db
  volumes: ["stock:/data"]
  healthcheck:
    test: [CMD, curl, --fail, --silent, "http://127.0.0.1:8080/health/ready"]
    interval: 2s
    retries: 15

services:
  redis:
    image: redis:8
    # With these settings, locks are never evicted and survive a restart.
    command: [redis-server, --appendonly, "yes", --maxmemory-policy, noeviction]
    volumes: ["locks:/data"]
    healthcheck:
      test: [CMD, redis-cli, -e, ping]
      interval: 2s
      retries: 15

  console:
    build: *build
    command: [lockkeeper, console, --listen, "0.0.0.0:8377", --insecure-plain-http]
    environment:
      LOCKKEEPER_URL: redis://redis:6379
      LOCKKEEPER_CONSOLE_PASSWORD: ${LOCKKEEPER_CONSOLE_PASSWORD:-lockkeeper-demo}
    ports: ["127.0.0.1:8377:8377"]
    depends_on:
      redis: { condition: service_healthy }

  sale-1:
    <<: *sale
    hostname: sale-1
    ports: ["127.0.0.1:8080:8080", "127.0.0.1:9464:9464"]
    depends_on:
      redis: { condition: service_healthy }

  sale-2:
    <<: *sale
    hostname: sale-2
    ports: ["127.0.0.1:8081:8080", "127.0.0.1:9465:9464"]
    depends_on:
      # The first instance creates the database.
      sale-1: { condition: service_healthy }

volumes:
  locks:
  stock:
