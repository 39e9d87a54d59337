<!-- The oldest client of HDFS that the node supports, so it stays at 3.3. The tests run it on Java 17, and ops/hdfs-jar compiles against it.
     `ops/setup test` copies the jars into the build cache. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>smartswitch</groupId>
  <artifactId>hadoop-client</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>org.apache.hadoop</groupId>
      <artifactId>hadoop-client-runtime</artifactId>
      <version>3.3.6</version>
    </dependency>
  </dependencies>
</project>
