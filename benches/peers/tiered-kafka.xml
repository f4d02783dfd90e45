<?xml version="1.0" encoding="UTF-8"?>
<!-- Apache Kafka with the plug-in for tiered storage from its tests, in target/peers/tiered/kafka-4.4.0/lib. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>loggos</groupId><artifactId>parent</artifactId><version>1</version>
    <relativePath>../../tests/interop/pom.xml</relativePath>
  </parent>
  <artifactId>tiered-kafka</artifactId>
  <packaging>pom</packaging>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>${kafka.version}</version></dependency>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka-storage</artifactId><version>${kafka.version}</version><classifier>test</classifier></dependency>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId></dependency>
  </dependencies>
</project>
