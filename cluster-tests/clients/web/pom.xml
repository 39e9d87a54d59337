<!-- An S3 server that checks signatures, for the tests of the relay. `ops/setup test` copies the jars into the build cache. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>smartswitch</groupId>
  <artifactId>web</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>org.gaul</groupId>
      <artifactId>s3proxy</artifactId>
      <version>4.4.0</version>
    </dependency>
  </dependencies>
</project>
