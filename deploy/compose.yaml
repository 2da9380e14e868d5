# Three durable replicas on one Docker host. See docs/guide/containers.md.
name: concoord

x-replica: &replica
  image: concoord
  pull_policy: never
  command:
    - replica
    - --objectname=concoord.object.counter.Counter
    # At the first start, these three replicas found the cluster, once all of them run.
    - --boot=replica1:14000,replica2:14000,replica3:14000
    - --data-dir=/data/replica
    - --await-upgrade
    # To survive the loss of this host, write s3://BUCKET/PATH, and set the variables of AWS below.
    - --archive=/archive
  environment:
    CONCOORD_KEY_FILE: /keys/cluster
  depends_on:
    key: {condition: service_completed_successfully}
  healthcheck:
    test: [CMD, python, -c, "from urllib.request import urlopen; urlopen('http://127.0.0.1:14000/readyz')"]
    interval: 5s
    start_period: 30s
  init: true
  restart: unless-stopped

services:
  # Creates the cluster key at the first start.
  key:
    image: concoord
    pull_policy: never
    entrypoint: [sh, -c, "concoord key show --key /keys/cluster >/dev/null"]
    volumes: ["keys:/keys"]
  replica1:
    <<: *replica
    hostname: replica1
    ports: ["127.0.0.1:14001:14000"]
    volumes: ["data1:/data", "keys:/keys", "archive:/archive"]
  replica2:
    <<: *replica
    hostname: replica2
    ports: ["127.0.0.1:14002:14000"]
    volumes: ["data2:/data", "keys:/keys", "archive:/archive"]
  replica3:
    <<: *replica
    hostname: replica3
    ports: ["127.0.0.1:14003:14000"]
    volumes: ["data3:/data", "keys:/keys", "archive:/archive"]

volumes:
  keys:
  archive:
  data1:
  data2:
  data3:
