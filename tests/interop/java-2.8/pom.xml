<?xml version="1.0" encoding="UTF-8"?>
<!-- An old Java client, pinned: applications keep theirs for years. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>loggos</groupId>
  <artifactId>java-2.8</artifactId>
  <version>1</version>
  <properties>
    <buildDirectory>target</buildDirectory>
  </properties>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka-clients</artifactId>
      <version>2.8.2</version>
    </dependency>
  </dependencies>
  <build>
    <directory>${buildDirectory}</directory>
  </build>
</project>
