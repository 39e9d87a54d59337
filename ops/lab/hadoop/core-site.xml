<!-- Hadoop in the lab. No setting names a node. -->
<configuration>
  <property><name>fs.defaultFS</name><value>hdfs://10.0.100.1:8020</value></property>
  <property><name>hadoop.tmp.dir</name><value>${java.io.tmpdir}</value></property>
</configuration>
