# Three brokers in one container, for developing applications:
#
#   docker compose --file manifests/compose.yaml up --wait
#   echo hello | docker compose --file manifests/compose.yaml exec -T strandline strandline produce quickstart
#   docker compose --file manifests/compose.yaml down              # --volumes also deletes the records
#
# Clients on the host connect to localhost:9092, and other services of this file to strandline:19092. The listeners have no
# authentication, so the ports are published on 127.0.0.1 only.
name: strandline
services:
  strandline:
    build: ..
    image: strandline:dev
    pull_policy: build
    command:
      - dev
      - --listener=CONTAINERS://strandline:19092
      - --config=listener_security_protocol_map=CONTAINERS:PLAINTEXT
    ports:
      - 127.0.0.1:9092-9094:9092-9094
      - 127.0.0.1:10092:10092 # the web page
    volumes:
      - data:/var/lib/strandline
    # Other services can wait for this check: depends_on: {strandline: {condition: service_healthy}}
    healthcheck:
      test:
        - CMD
        - python
        - -c
        - from urllib.request import urlopen; [urlopen(f"http://127.0.0.1:{port}/readyz") for port in (10092, 10093, 10094)]
      interval: 5s
      start_period: 60s
    stop_grace_period: 30s
volumes:
  data:
