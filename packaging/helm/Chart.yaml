apiVersion: v2
name: loggos
description: A log broker for Kafka and ZooKeeper clients
version: 0.10.0
appVersion: "0.10.0"
kubeVersion: ">=1.30.0-0"
