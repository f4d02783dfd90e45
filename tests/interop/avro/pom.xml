<?xml version="1.0" encoding="UTF-8"?>
<!-- Java's Avro, pinned: the oracle for verdicts, printed schemas and bytes. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent><groupId>loggos</groupId><artifactId>parent</artifactId><version>1</version></parent>
  <artifactId>avro-peer</artifactId>
  <dependencies>
    <dependency>
      <groupId>org.apache.avro</groupId>
      <artifactId>avro</artifactId>
      <version>1.12.2</version>
    </dependency>
  </dependencies>
</project>
