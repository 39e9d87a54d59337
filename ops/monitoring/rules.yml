# Alerts for Prometheus. `make check` tests them with tests.yml. The job that scrapes the nodes has the name smartswitch.
groups:
  - name: smartswitch
    rules:
      - alert: SmartSwitchNodeDown
        expr: up{job="smartswitch"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} does not answer."
          action: "Run `systemctl status smartswitch` on the host. If its disk is lost, run replace.yml."

      - alert: SmartSwitchPartWaits
        # The faults of the directory have alerts of their own.
        expr: >-
          smartswitch_part_troubles{part!="directory"} > 0
          or smartswitch_part_troubles{part="directory"} > 0 unless ignoring (part, cause) smartswitch_directory_fault == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The part {{ $labels.part }} of node {{ $labels.instance }} cannot do all of its work."
          action: "`smartswitch status` on the host says what it waits for. It goes on by itself once that is mended."

      - alert: SmartSwitchPartHasFault
        expr: smartswitch_part_faults > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The part {{ $labels.part }} of node {{ $labels.instance }} serves with a fault, such as a failed cache disk."
          action: "`smartswitch status` on the host names the fault and its remedy."

      - alert: SmartSwitchLinkDown
        # A port that had no link for a day is not in use.
        expr: >-
          smartswitch_port_link_up == 0 and max_over_time(smartswitch_port_link_up[1d]) == 1
          or smartswitch_port_inactive_members > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Port {{ $labels.port }} of node {{ $labels.instance }} has lost a link."
          action: "`smartswitch status` on the host names it. Check the cable, and the port at its other end."

      - alert: SmartSwitchPortLosesFrames
        # A single burst leaves the rates after 5 minutes, so it raises no alert.
        expr: >-
          rate(smartswitch_port_rx_missed_total[5m])
          / (rate(smartswitch_port_rx_missed_total[5m]) + rate(smartswitch_port_rx_packets_total[5m])) > 0.001
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Port {{ $labels.port }} of node {{ $labels.instance }} loses over 0.1 % of its frames, because its receive queue is full."
          action: "Keep other programs off the workers' cores. Give a switch more `cores`. With `interface` or `bridge`, send less through filters and VIPs."

      - alert: SmartSwitchFilterBypassed
        # A single burst leaves the rates after 5 minutes, so it raises no alert.
        expr: >-
          rate(smartswitch_filter_bypassed_total[5m])
          / (rate(smartswitch_filter_bypassed_total[5m]) + rate(smartswitch_filter_failed_total[5m])
            + rate(smartswitch_filter_matched_total[5m]) + rate(smartswitch_filter_unmatched_total[5m]))
          > 0.01
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Over 1 % of the datagrams of filter {{ $labels.filter }} on node {{ $labels.instance }} pass unfiltered."
          action: "Keep other programs off the worker's core, or send less through filters. docs/interface.md lists the datagrams that the worker cannot take."

      - alert: SmartSwitchCacheDiskErrors
        expr: >-
          increase(smartswitch_content_disk_errors_total[1h]) > 0
          or increase(smartswitch_embedded_disk_errors_total[1h]) > 0
          or increase(smartswitch_content_disk_bypasses_total[1h]) > 10
        labels: {severity: warning}
        annotations:
          summary: "A cache disk of node {{ $labels.instance }} had I/O errors, or was often too slow."
          action: "The node's log has the errors. Look for a full, overloaded or failing drive: `df`, `iostat` and `dmesg`."

      - alert: SmartSwitchCacheDiskDamaged
        # The start finds a damaged index before the first scrape, so no increase shows that.
        expr: >-
          increase(smartswitch_content_disk_damaged_chunks_total[1h]) > 0
          or increase(smartswitch_embedded_disk_lost_total[1h]) > 0
          or increase(smartswitch_content_disk_index_resets_total[1h]) > 0
          or smartswitch_content_disk_index_resets_total > 0 and smartswitch_uptime_seconds < 3600
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} has found damage on a cache disk, and has dropped what was damaged."
          action: "Check the drive with `smartctl`. If `smartswitch status` shows an index reset, pin files again."

      - alert: SmartSwitchShardWithoutLeader
        expr: max by (shard) (smartswitch_directory_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Shard {{ $labels.shard }} of the directory has no leader and takes no changes."
          action: "Start the nodes that are down: `smartswitch directory status` lists them. If a majority lost its data, follow docs/recovery.md."

      - alert: SmartSwitchShardWithFewCopies
        expr: max by (shard) (smartswitch_directory_voters) < 3 and on () count(up{job="smartswitch"}) >= 3
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Shard {{ $labels.shard }} of the directory has only {{ $value }} copies."
          action: "Start the nodes that are down. The directory makes new copies by itself."

      - alert: SmartSwitchUdpBlocked
        expr: smartswitch_directory_fault{cause="udp_blocked"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} reaches other nodes over TCP, but not over UDP."
          action: "Open the UDP port of [fabric] in both directions. `smartswitch status` on the host names it."

      - alert: SmartSwitchNoQuorum
        expr: smartswitch_directory_fault{cause="no_quorum"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A shard of the directory has no quorum, as node {{ $labels.instance }} sees it."
          action: "Start the voters that `smartswitch status` on the host names. If they are lost, follow docs/recovery.md."

      - alert: SmartSwitchDirectoryGone
        expr: smartswitch_directory_fault{cause="gone"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} reaches no voter of the directory."
          action: "Start the voters, or repair the network to them. If they are lost, follow docs/recovery.md."

      - alert: SmartSwitchNodeCloned
        expr: smartswitch_directory_fault{cause="cloned"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Another machine has the identity of node {{ $labels.instance }}."
          action: "`smartswitch status` on the host names both addresses. Stop the clone, and join it as a new node."

      - alert: SmartSwitchReplicasStopped
        expr: smartswitch_directory_fault{cause=~"barred|store"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} runs no replica of the directory, because its store is new or cannot be opened."
          action: "`smartswitch status` on the host gives the remedy. See docs/recovery.md."

      - alert: SmartSwitchNodeNotRegistered
        expr: smartswitch_directory_fault{cause=~"refused|unregistered"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} cannot register in the directory."
          action: "`smartswitch status` on the host gives the reason, such as a refused certificate."

      - alert: SmartSwitchDirectoryWritesFail
        expr: increase(smartswitch_directory_lives_failed_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} cannot write to its disk."
          action: "Look for a full or broken disk: `df -h /var/lib/smartswitch` and `dmesg`."

      - alert: SmartSwitchCertificateExpires
        expr: smartswitch_certificate_expires_seconds{file=""} - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of node {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          action: "Run site.yml. It renews certificates, and no node restarts."

      - alert: SmartSwitchCertificateFileExpires
        expr: smartswitch_certificate_expires_seconds{file!=""} - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.file }} of [{{ $labels.section }}] on node {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          action: "Renew it, and run `systemctl reload smartswitch`."

      - alert: SmartSwitchVersionsDiffer
        expr: count(count by (version) (smartswitch_info)) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The nodes run {{ $value }} versions."
          action: "Run site.yml again. It completes an interrupted upgrade."

      - alert: SmartSwitchServerDown
        expr: max by (pool, server) (smartswitch_server_up) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Server {{ $labels.server }} of pool {{ $labels.pool }} does not answer any node."
          action: "Start the memcached server, or remove it from the pool and run site.yml."

      - alert: SmartSwitchNodesDisagree
        expr: >-
          count by (kind, name) (
            min by (kind, name, aspect) (smartswitch_setting_digest{kind!="origin"})
            != max by (kind, name, aspect) (smartswitch_setting_digest)
          )
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Nodes disagree about {{ $labels.kind }} {{ $labels.name }}, so clients may read overwritten values."
          action: "`smartswitch status --all` names the nodes and the settings that differ. Configure the nodes alike, and reload them."

      - alert: SmartSwitchPoolNotCached
        expr: max by (pool, member) (smartswitch_pool_blocked_by_member) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Hot keys of pool {{ $labels.pool }} are not cached, because of node {{ $labels.member }}."
          action: "`smartswitch status --all` says whether it is unreachable, too distant, or configured differently. For node `unknown`, `get smartswitch:writer` on a server names it."

      - alert: SmartSwitchKafkaBrokerDown
        expr: min by (broker) (smartswitch_kafka_broker_alive) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Kafka's broker {{ $labels.broker }} does not answer at least one node."
          action: "`smartswitch stream status` says why. Start the broker, or mend the node's login."

      - alert: SmartSwitchKafkaViewErrors
        expr: sum by (topic) (increase(smartswitch_kafka_topic_records_failed_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "View {{ $labels.topic }} cannot evaluate `where` for some records."
          action: "`smartswitch stream status` says why. Mend the producers or `where`; guard optional fields with `has`."

      - alert: SmartSwitchKafkaViewStopped
        expr: max by (topic) (smartswitch_kafka_topic_stopped) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Consumers of {{ $labels.topic }} get no further records."
          action: "`smartswitch stream status` says why, and what to do."

      - alert: SmartSwitchClientsRejected
        expr: >-
          label_replace(increase(smartswitch_proxy_rejected_connections_total[5m]) > 0, "protocol", "memcached", "", "")
          or label_replace(increase(smartswitch_http_rejected_connections_total[5m]) > 0, "protocol", "HTTP", "", "")
          or label_replace(increase(smartswitch_hdfs_rejected_connections_total[5m]) > 0, "protocol", "HDFS", "", "")
          or label_replace(increase(smartswitch_kafka_rejected_connections_total[5m]) > 0, "protocol", "Kafka", "", "")
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} rejects {{ $labels.protocol }} clients{{ with or $labels.pool $labels.route $labels.server }} of `{{ . }}`{{ end }}: there are too many connections."
          action: "Raise `max_connections` in the section of that service, or find the client that opens so many."

      - alert: SmartSwitchDamagedCopies
        expr: increase(smartswitch_content_damaged_copies_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} got damaged chunks from another node, and fetched them again."
          action: "The node's log names the other one. Check the disk and the memory of that host."

  # Failed and slow requests. Each alert needs more than three such requests, so a single one on an idle node raises nothing.
  # For HTTP and HDFS, the range is longer than `for`, so a burst fires: it may have failed a job.
  # For memcached and Kafka, the range is shorter than `for`, so the restart of a server or the move of a leader does not fire.
  - name: smartswitch-requests
    rules:
      - alert: SmartSwitchHttpRequestsFail
        expr: >-
          (sum without (result) (increase(smartswitch_content_responses_total{result=~"server_error|cut"}[5m])) > 3)
          / sum without (result) (increase(smartswitch_content_responses_total[5m])) > 0.05
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests for origin `{{ $labels.origin }}` at node {{ $labels.instance }} get a 5xx status, 429, 407 or a cut body."
          action: "Run `smartswitch status` on the host, and request a file from the origin there with `curl -v`. See docs/troubleshooting.md#symptoms."

      - alert: SmartSwitchHttpRequestsSlow
        # Clients with a timeout below 2.5 s show only as `gave_up`.
        expr: >-
          (sum without (outcome) (increase(smartswitch_content_wait_seconds_count[5m]))
            - sum without (outcome, le) (increase(smartswitch_content_wait_seconds_bucket{le="2.5"}[5m])) > 3)
          / sum without (outcome) (increase(smartswitch_content_wait_seconds_count[5m])) > 0.1
          or
          (sum without (result) (increase(smartswitch_content_responses_total{result="gave_up"}[5m])) > 3)
          / sum without (result) (increase(smartswitch_content_responses_total[5m])) > 0.1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests for origin `{{ $labels.origin }}` at node {{ $labels.instance }} wait over 2.5 s for their headers, or are given up."
          action: "Time a request to the origin from the host with `curl`. If that is fast, check the cache disks and the peers. See docs/troubleshooting.md#symptoms."

      - alert: SmartSwitchPoolRequestsFail
        # One dead server of a large pool fails only a small share of the requests. Each verb counts alone, or reads would hide failed writes.
        expr: >-
          (sum without (outcome) (increase(smartswitch_proxy_requests_total{outcome=~"unavailable|server_error"}[2m])) > 3)
          / sum without (outcome) (increase(smartswitch_proxy_requests_total[2m])) > 0.01
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the `{{ $labels.verb }}` requests for pool {{ $labels.pool }} at node {{ $labels.instance }} fail."
          action: "`smartswitch top` on the host shows each server. Look for one that is unreachable from there, or out of memory. See docs/troubleshooting.md#symptoms."

      - alert: SmartSwitchPoolServerSlow
        expr: >-
          rate(smartswitch_proxy_server_answer_seconds_sum[2m]) / rate(smartswitch_proxy_server_answer_seconds_count[2m]) > 0.1
          and increase(smartswitch_proxy_server_answer_seconds_count[2m]) > 3
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "Server {{ $labels.server }} of pool {{ $labels.pool }} takes {{ $value | humanizeDuration }} on average to answer node {{ $labels.instance }}."
          action: "Check the server's host for swapping and CPU load, and the network to it. See docs/troubleshooting.md#symptoms."

      - alert: SmartSwitchHdfsReadsFail
        expr: >-
          (sum without (result) (increase(smartswitch_hdfs_reads_total{result=~"server_error|cut"}[5m])) > 3)
          / sum without (result) (increase(smartswitch_hdfs_reads_total[5m])) > 0.05
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the HDFS reads at node {{ $labels.instance }} fail."
          action: "Check the DataNodes with `hdfs dfsadmin -report`, and that the host reaches them. See docs/troubleshooting.md#symptoms."

      - alert: SmartSwitchHdfsReadsSlow
        expr: >-
          (increase(smartswitch_hdfs_wait_seconds_count[5m])
            - ignoring (le) increase(smartswitch_hdfs_wait_seconds_bucket{le="2.5"}[5m]) > 3)
          / increase(smartswitch_hdfs_wait_seconds_count[5m]) > 0.1
          or
          (sum without (result) (increase(smartswitch_hdfs_reads_total{result="gave_up"}[5m])) > 3)
          / sum without (result) (increase(smartswitch_hdfs_reads_total[5m])) > 0.1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the HDFS reads at node {{ $labels.instance }} wait over 2.5 s for their first bytes, or are given up."
          action: "Look for a DataNode that hangs or is overloaded. Then check the cache disks and the peers. See docs/troubleshooting.md#symptoms."

      - alert: SmartSwitchKafkaRequestsFail
        expr: >-
          (sum without (result) (increase(smartswitch_kafka_responses_total{result="failed"}[2m])) > 3)
          / sum without (result) (increase(smartswitch_kafka_responses_total[2m])) > 0.05
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the Kafka requests at node {{ $labels.instance }} fail."
          action: "`smartswitch stream status` names unreachable brokers and stopped views. Also look for partitions without a leader. See docs/troubleshooting.md#symptoms."

      - alert: SmartSwitchKafkaRequestsSlow
        expr: >-
          (increase(smartswitch_kafka_wait_seconds_count[2m])
            - ignoring (le) increase(smartswitch_kafka_wait_seconds_bucket{le="2.5"}[2m]) > 3)
          / increase(smartswitch_kafka_wait_seconds_count[2m]) > 0.1
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the Kafka requests at node {{ $labels.instance }} wait over 2.5 s longer than their clients intend."
          action: "Check the brokers' load, their quotas, and replicas that lag. See docs/troubleshooting.md#symptoms."
