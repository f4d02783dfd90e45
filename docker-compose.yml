# Three combined servers, brokers and coordinators in one, that form a cluster by themselves:
#
#   docker compose up --build
#   loggos topic create orders --partitions 6 --bootstrap 127.0.0.1:9092
#
#   Clients on the host          127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094
#   Clients in other containers  loggos1:9092,loggos2:9092,loggos3:9092
#   The console                  http://127.0.0.1:9644/
#
# Each topic has three replicas, and an acknowledgement with acks=all means that at least two of them have flushed it.
# `docker compose down` keeps the data, and `down --volumes` deletes it.
#
# The same brokers on a real ZooKeeper instead, which other containers reach at broker1:9092 and so on:
#
#   docker compose --profile zookeeper up --build zookeeper broker1 broker2 broker3
#
# This cluster is open: whoever reaches its ports may read and change everything, also in the console. To require TLS
# and logins, replace *open by *secure in x-options: nothing else secures ports 9092 to 9094. Do it before the first
# start, since the servers of an open cluster refuse *secure. Then make the first user:
#
#   docker compose exec -w /data loggos1 loggos user create me --admin
#   docker compose cp loggos1:/data/me.properties .
#   loggos topic list --client-config me.properties --bootstrap 127.0.0.1:9092
x-server: &server
  image: loggos
  # Only one of the services that start together builds the image: Docker fails if several export one tag at once.
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 30s
  # To restart, or to upgrade after `docker compose build`, one server at a time:
  #   docker compose up -d --wait --force-recreate loggos1
  healthcheck:
    test: [CMD, loggos, health, --in-sync]
    interval: 2s
    timeout: 3s
    start_period: 10m
    retries: 5

# A broker sends each client to the addresses of the listener that it came through, so the host has one of its own.
x-brokers: &brokers
  LOGGOS_SET: "default.replication.factor=3;min.insync.replicas=2;\
    listeners=PLAINTEXT://0.0.0.0:9092,HOST://0.0.0.0:9094;\
    advertised.listeners=env:ADVERTISED_LISTENERS;\
    listener.security.protocol.map=env:LISTENER_PROTOCOLS"
  # Shows and sends records. Keep port 9644 on the host's loopback address.
  LOGGOS_CONSOLE: full

x-open: &open
  LISTENER_PROTOCOLS: PLAINTEXT:PLAINTEXT,HOST:PLAINTEXT

x-secure: &secure
  LISTENER_PROTOCOLS: PLAINTEXT:SASL_SSL,HOST:SASL_SSL
  LOGGOS_SECURE: "true"

x-options: &options
  <<: [*brokers, *open]
  LOGGOS_SERVERS: loggos1:2888,loggos2:2888,loggos3:2888

x-broker-options: &broker-options
  <<: [*brokers, *open]
  LOGGOS_COORDINATOR: zookeeper:2181

services:
  loggos1:
    <<: *server
    build: .
    environment:
      <<: *options
      ADVERTISED_LISTENERS: PLAINTEXT://loggos1:9092,HOST://127.0.0.1:9092
    ports: ["127.0.0.1:9092:9094", "127.0.0.1:2181:2181", "127.0.0.1:9644:9644"]
    volumes: ["data1:/data"]
  loggos2:
    <<: *server
    environment:
      <<: *options
      ADVERTISED_LISTENERS: PLAINTEXT://loggos2:9092,HOST://127.0.0.1:9093
    ports: ["127.0.0.1:9093:9094", "127.0.0.1:2182:2181", "127.0.0.1:9645:9644"]
    volumes: ["data2:/data"]
  loggos3:
    <<: *server
    environment:
      <<: *options
      ADVERTISED_LISTENERS: PLAINTEXT://loggos3:9092,HOST://127.0.0.1:9094
    ports: ["127.0.0.1:9094:9094", "127.0.0.1:2183:2181", "127.0.0.1:9646:9644"]
    volumes: ["data3:/data"]

  zookeeper:
    image: docker.io/library/zookeeper:3.9
    profiles: [zookeeper]
    restart: unless-stopped
    environment:
      ZOO_CFG_EXTRA: minSessionTimeout=500
      # In hours. By default ZooKeeper keeps every transaction log, and each offset commit is a transaction.
      ZOO_AUTOPURGE_PURGEINTERVAL: 1
      # The image's default, /datalog, is an anonymous volume, which `down` abandons.
      ZOO_DATA_LOG_DIR: /data
    # Takes over the transaction logs that an earlier container has left there. ZooKeeper starts only once all have moved.
    entrypoint:
      - sh
      - -ec
      - |
        find /datalog -name 'log.*' -print0 | xargs -0 -r mv -f -t /data/version-2
        exec /docker-entrypoint.sh zkServer.sh start-foreground
    volumes: ["zookeeper:/data"]
  broker1:
    <<: *server
    build: .
    profiles: [zookeeper]
    depends_on: [zookeeper]
    environment:
      <<: *broker-options
      ADVERTISED_LISTENERS: PLAINTEXT://broker1:9092,HOST://127.0.0.1:9092
    ports: ["127.0.0.1:9092:9094", "127.0.0.1:9644:9644"]
    volumes: ["broker1:/data"]
  broker2:
    <<: *server
    profiles: [zookeeper]
    depends_on: [zookeeper]
    environment:
      <<: *broker-options
      ADVERTISED_LISTENERS: PLAINTEXT://broker2:9092,HOST://127.0.0.1:9093
    ports: ["127.0.0.1:9093:9094", "127.0.0.1:9645:9644"]
    volumes: ["broker2:/data"]
  broker3:
    <<: *server
    profiles: [zookeeper]
    depends_on: [zookeeper]
    environment:
      <<: *broker-options
      ADVERTISED_LISTENERS: PLAINTEXT://broker3:9092,HOST://127.0.0.1:9094
    ports: ["127.0.0.1:9094:9094", "127.0.0.1:9646:9644"]
    volumes: ["broker3:/data"]

volumes:
  data1:
  data2:
  data3:
  zookeeper:
  broker1:
  broker2:
  broker3:
