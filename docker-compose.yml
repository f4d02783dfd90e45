# Three combined servers, brokers and coordinators in one, that form a cluster by themselves:
#
#   docker compose up --build
#   loggos topic create orders --partitions 6 --bootstrap 127.0.0.1:9092
#
# The same brokers on a real ZooKeeper instead:
#
#   docker compose --profile zookeeper up --build zookeeper broker1 broker2 broker3
#
# Clients outside reach brokers 1, 2 and 3 on 127.0.0.1:9092, 9093 and 9094. Each topic has three replicas, and an
# acknowledgement with acks=all means that at least two of them have flushed it.
#
# This cluster is open: whoever reaches its ports may read and change everything. To require TLS and logins, uncomment
# LOGGOS_SECURE before the first start, and make the first user:
#
#   docker compose exec -w /data loggos1 loggos user create me --admin
#   docker compose cp loggos1:/data/me.properties .
x-server: &server
  image: loggos
  build: .
  restart: unless-stopped
  stop_grace_period: 30s
  # To restart or upgrade, one server at a time: docker compose up -d --wait --force-recreate loggos1
  healthcheck:
    test: [CMD, loggos, health, --in-sync]
    interval: 2s
    timeout: 3s
    start_period: 10m
    retries: 5

x-options: &options
  LOGGOS_SERVERS: loggos1:2888,loggos2:2888,loggos3:2888
  # LOGGOS_SECURE: "true"
  LOGGOS_SET: default.replication.factor=3;min.insync.replicas=2

x-broker-options: &broker-options
  LOGGOS_COORDINATOR: zookeeper:2181
  LOGGOS_SET: default.replication.factor=3;min.insync.replicas=2

services:
  loggos1:
    <<: *server
    environment:
      <<: *options
      LOGGOS_ADVERTISE: 127.0.0.1:9092
      LOGGOS_REPLICATION_ADVERTISE: loggos1:9092
    ports: ["127.0.0.1:9092:9092", "127.0.0.1:2181:2181", "127.0.0.1:9644:9644"]
    volumes: ["data1:/data"]
  loggos2:
    <<: *server
    environment:
      <<: *options
      LOGGOS_ADVERTISE: 127.0.0.1:9093
      LOGGOS_REPLICATION_ADVERTISE: loggos2:9092
    ports: ["127.0.0.1:9093:9092", "127.0.0.1:2182:2181", "127.0.0.1:9645:9644"]
    volumes: ["data2:/data"]
  loggos3:
    <<: *server
    environment:
      <<: *options
      LOGGOS_ADVERTISE: 127.0.0.1:9094
      LOGGOS_REPLICATION_ADVERTISE: loggos3:9092
    ports: ["127.0.0.1:9094:9092", "127.0.0.1:2183:2181", "127.0.0.1:9646:9644"]
    volumes: ["data3:/data"]

  zookeeper:
    image: docker.io/library/zookeeper:3.9
    profiles: [zookeeper]
    environment:
      ZOO_CFG_EXTRA: minSessionTimeout=500
    volumes: ["zookeeper:/data"]
  broker1:
    <<: *server
    profiles: [zookeeper]
    depends_on: [zookeeper]
    environment:
      <<: *broker-options
      LOGGOS_ADVERTISE: 127.0.0.1:9092
      LOGGOS_REPLICATION_ADVERTISE: broker1:9092
    ports: ["127.0.0.1:9092:9092", "127.0.0.1:9644:9644"]
    volumes: ["broker1:/data"]
  broker2:
    <<: *server
    profiles: [zookeeper]
    depends_on: [zookeeper]
    environment:
      <<: *broker-options
      LOGGOS_ADVERTISE: 127.0.0.1:9093
      LOGGOS_REPLICATION_ADVERTISE: broker2:9092
    ports: ["127.0.0.1:9093:9092", "127.0.0.1:9645:9644"]
    volumes: ["broker2:/data"]
  broker3:
    <<: *server
    profiles: [zookeeper]
    depends_on: [zookeeper]
    environment:
      <<: *broker-options
      LOGGOS_ADVERTISE: 127.0.0.1:9094
      LOGGOS_REPLICATION_ADVERTISE: broker3:9092
    ports: ["127.0.0.1:9094:9092", "127.0.0.1:9646:9644"]
    volumes: ["broker3:/data"]

volumes:
  data1:
  data2:
  data3:
  zookeeper:
  broker1:
  broker2:
  broker3:
