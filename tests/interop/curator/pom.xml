<?xml version="1.0" encoding="UTF-8"?>
<!-- Apache Curator, pinned, and what it does against a running coordinator. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent><groupId>loggos</groupId><artifactId>parent</artifactId><version>1</version></parent>
  <artifactId>curator</artifactId>
  <dependencies>
    <dependency>
      <groupId>org.apache.curator</groupId>
      <artifactId>curator-recipes</artifactId>
      <version>5.9.0</version>
    </dependency>
    <dependency>
      <groupId>org.slf4j</groupId>
      <artifactId>slf4j-simple</artifactId>
    </dependency>
  </dependencies>
</project>
