<!-- One DataNode, small blocks, and no DNS. -->
<configuration>
  <property><name>dfs.replication</name><value>1</value></property>
  <property><name>dfs.blocksize</name><value>8m</value></property>
  <property><name>dfs.block.access.token.enable</name><value>true</value></property>
  <property><name>dfs.datanode.hostname</name><value>10.0.100.1</value></property>
  <property><name>dfs.namenode.datanode.registration.ip-hostname-check</name><value>false</value></property>
  <!-- Without a nameservice, a client repeats a call only with this setting. A node that ends resets its connections, as a NameNode does. -->
  <property><name>dfs.client.retry.policy.enabled</name><value>true</value></property>
  <property><name>dfs.client.retry.policy.spec</name><value>1000,10</value></property>
</configuration>
