# One broker for development. Programs on this host connect to localhost:9092, other services of this file to
# vltava:9092. PostgreSQL clients use port 5433. No login is required, so the ports are published only on loopback.
#
# Load or build the image first (docs/operate/install.md), then: docker compose up -d
services:
  vltava:
    image: localhost/vltava
    pull_policy: never
    environment:
      VLTAVA_POSTGRES: "0.0.0.0:5433"
      # Without a login, the PostgreSQL port rejects changes. This allows queries.
      VLTAVA_CONSOLE_RECORDS_PUBLIC: "true"
    ports:
      - "127.0.0.1:9092:9092"
      - "127.0.0.1:5433:5433"
    volumes:
      - data:/data
    restart: unless-stopped
    stop_grace_period: 1m

volumes:
  data:
