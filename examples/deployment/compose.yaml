# Compose reads .env for every command. Create it once, and keep it secret:
# (umask 077; echo "HEARSAY_KEYS=$(openssl rand -base64 32)" > .env)
# docker compose up --build
services:
  api:
    build: .
    deploy:
      replicas: 3
    environment:
      # The name of the service has the addresses of all its containers.
      HEARSAY_SEEDS: api:7946
      # A new cluster forms only once this many containers have met.
      HEARSAY_BOOTSTRAP_EXPECT: '3'
      HEARSAY_KEYS: ${HEARSAY_KEYS:?a key for the cluster}
      # If set, commands that you run with `docker compose exec` have full access, as a quorum recovery needs.
      HEARSAY_TOKEN: ${HEARSAY_TOKEN:-}
      # If set, Prometheus can scrape port 7947 with this token, which cannot change anything.
      HEARSAY_READ_TOKEN: ${HEARSAY_READ_TOKEN:-}
    ports:
      - "8080"
    # 5 s in which requests still arrive, 10 s for those in flight, up to 4 s to leave the cluster.
    stop_grace_period: 20s
    healthcheck:
      test: ["CMD", "node", "-e", "fetch('http://127.0.0.1:8080/readyz').then((r) => process.exit(r.ok ? 0 : 1))"]
      interval: 5s
      timeout: 3s
      start_period: 15s
