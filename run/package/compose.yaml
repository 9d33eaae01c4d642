# A hub and a site. The hub makes the fabric, and the site joins it with a token. docs/operate/containers.md has the commands.
name: glocal

x-broker: &broker
  image: localhost/glocal:0.12.0
  pull_policy: never
  restart: unless-stopped
  # A stop waits for clients, and then passes on accepted messages: lame_duck_ms and drain_ms.
  stop_grace_period: 1m
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # A core dump would contain keys and payloads.
  ulimits:
    core: 0
  healthcheck:
    test: [CMD, glocal, status]
    interval: 10s
    start_period: 1m

services:
  hub:
    <<: *broker
    # For sites on other machines, set HUB_HOST to this machine's name in DNS before the first start.
    command: [init, --host, "${HUB_HOST:-hub}", --tenant, acme]
    networks:
      default:
        aliases: ["${HUB_HOST:-hub}"]
    ports:
      - "32020:32020" # machines that join and renew, and tunnels of brokers without UDP
      - "32010:32010/udp" # other brokers
      - "32010:32010" # native clients
      - "32011:32011/udp" # native clients over QUIC
      - "4222:4222" # NATS clients
    volumes: ["hub:/data"]

  site:
    <<: *broker
    # The token is used once. With the same token, later starts only run the broker, also while the hub is down.
    command: [join, "${SITE_TOKEN:-}"]
    volumes: ["site:/data"]

volumes:
  hub:
  site:
