<?xml version="1.0" encoding="UTF-8"?>
<!-- An old Java client, pinned: applications keep theirs for years. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent><groupId>loggos</groupId><artifactId>parent</artifactId><version>1</version></parent>
  <artifactId>java-2.8</artifactId>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka-clients</artifactId>
      <version>2.8.2</version>
    </dependency>
  </dependencies>
</project>
