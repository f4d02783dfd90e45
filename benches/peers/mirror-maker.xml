<?xml version="1.0" encoding="UTF-8"?>
<!-- Apache Kafka's MirrorMaker 2, measured beside `loggos mirror`: its jars go to target/peers/mirror-maker-4.4.0/lib. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>loggos</groupId><artifactId>parent</artifactId><version>1</version>
    <relativePath>../../tests/interop/pom.xml</relativePath>
  </parent>
  <artifactId>mirror-maker</artifactId>
  <packaging>pom</packaging>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>connect-mirror</artifactId><version>${kafka.version}</version></dependency>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>connect-runtime</artifactId><version>${kafka.version}</version></dependency>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId></dependency>
  </dependencies>
</project>
