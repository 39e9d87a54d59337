# promtool test rules tests.yml
rule_files: [rules.yml]
evaluation_interval: 1m
tests:
  - name: A healthy fleet raises no alert
    interval: 1m
    input_series:
      - {series: 'up{job="smartswitch",instance="a"}', values: "1x90"}
      - {series: 'up{job="smartswitch",instance="b"}', values: "1x90"}
      - {series: 'up{job="smartswitch",instance="c"}', values: "1x90"}
      - {series: 'smartswitch_directory_has_leader{instance="a",shard="1"}', values: "1x90"}
      - {series: 'smartswitch_directory_voters{instance="a",shard="1"}', values: "3x90"}
      - {series: 'smartswitch_part_troubles{instance="a",part="hdfs"}', values: "0x90"}
      - {series: 'smartswitch_part_faults{instance="a",part="content"}', values: "0x77 1 0x12"}
      - {series: 'smartswitch_content_disk_bypasses_total{instance="a"}', values: "0x77 1x12"}
      - {series: 'smartswitch_content_disk_index_resets_total{instance="a"}', values: "1x90"}
      - {series: 'smartswitch_uptime_seconds{instance="a"}', values: "0+60x90"}
      - {series: 'smartswitch_certificate_expires_seconds{instance="a",section="admin.tls",file="admin.pem"}', values: "9000000x90"}
      - {series: 'smartswitch_info{instance="a",version="1"}', values: "1x90"}
      - {series: 'smartswitch_certificate_expires_seconds{instance="a",section="fabric"}', values: "9000000x90"}
      - {series: 'smartswitch_server_up{instance="a",pool="web",server="s"}', values: "1x90"}
    alert_rule_test:
      - {eval_time: 80m, alertname: SmartSwitchNodeDown}
      - {eval_time: 80m, alertname: SmartSwitchShardWithoutLeader}
      - {eval_time: 80m, alertname: SmartSwitchShardWithFewCopies}
      - {eval_time: 80m, alertname: SmartSwitchPartWaits}
      - {eval_time: 80m, alertname: SmartSwitchPartHasFault}
      - {eval_time: 80m, alertname: SmartSwitchCacheDiskErrors}
      - {eval_time: 80m, alertname: SmartSwitchCacheDiskDamaged}
      - {eval_time: 80m, alertname: SmartSwitchCertificateFileExpires}
      - {eval_time: 80m, alertname: SmartSwitchCertificateExpires}
      - {eval_time: 80m, alertname: SmartSwitchVersionsDiffer}
      - {eval_time: 80m, alertname: SmartSwitchServerDown}

  - name: Each cause raises only its own alert, and passing or intended differences raise none
    interval: 1m
    input_series:
      - {series: 'smartswitch_directory_fault{instance="a",cause="udp_blocked"}', values: "1x20"}
      - {series: 'smartswitch_directory_fault{instance="b",cause="no_quorum"}', values: "1x20"}
      - {series: 'smartswitch_directory_fault{instance="c",cause="gone"}', values: "1x20"}
      - {series: 'smartswitch_directory_fault{instance="d",cause="cloned"}', values: "1x20"}
      - {series: 'smartswitch_directory_fault{instance="e",cause="refused"}', values: "1x20"}
      - {series: 'smartswitch_directory_fault{instance="f",cause="unregistered"}', values: "1x20"}
      - {series: 'smartswitch_directory_fault{instance="i",cause="barred"}', values: "1x20"}
      - {series: 'smartswitch_directory_fault{instance="j",cause="store"}', values: "1x20"}
      - {series: 'smartswitch_part_troubles{instance="a",part="directory"}', values: "1x20"}
      - {series: 'smartswitch_directory_fault{instance="g",cause="gone"}', values: "0x20"}
      - {series: 'smartswitch_part_troubles{instance="g",part="directory"}', values: "1x20"}
      - {series: 'smartswitch_part_faults{instance="h",part="directory"}', values: "1x20"}
      - {series: 'smartswitch_part_faults{instance="h",part="config"}', values: "1x20"}
      - {series: 'smartswitch_part_faults{instance="h",part="join"}', values: "1x20"}
      - {series: 'smartswitch_setting_digest{instance="a",kind="pool",name="differs",aspect="x"}', values: "7x20"}
      - {series: 'smartswitch_setting_digest{instance="b",kind="pool",name="differs",aspect="x"}', values: "8x20"}
      - {series: 'smartswitch_setting_digest{instance="a",kind="pool",name="equal",aspect="x"}', values: "7x20"}
      - {series: 'smartswitch_setting_digest{instance="b",kind="pool",name="equal",aspect="x"}', values: "7x20"}
      - {series: 'smartswitch_setting_digest{instance="a",kind="route",name="rollout",aspect="x"}', values: "7x20"}
      - {series: 'smartswitch_setting_digest{instance="b",kind="route",name="rollout",aspect="x"}', values: "7x17 8x2"}
      - {series: 'smartswitch_setting_digest{instance="a",kind="origin",name="mirror",aspect="x"}', values: "7x20"}
      - {series: 'smartswitch_setting_digest{instance="b",kind="origin",name="mirror",aspect="x"}', values: "8x20"}
    promql_expr_test:
      - expr: count by (alertname, instance, name) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="SmartSwitchUdpBlocked",instance="a"}', value: 1}
          - {labels: '{alertname="SmartSwitchNoQuorum",instance="b"}', value: 1}
          - {labels: '{alertname="SmartSwitchDirectoryGone",instance="c"}', value: 1}
          - {labels: '{alertname="SmartSwitchNodeCloned",instance="d"}', value: 1}
          - {labels: '{alertname="SmartSwitchReplicasStopped",instance="i"}', value: 1}
          - {labels: '{alertname="SmartSwitchReplicasStopped",instance="j"}', value: 1}
          - {labels: '{alertname="SmartSwitchNodeNotRegistered",instance="e"}', value: 1}
          - {labels: '{alertname="SmartSwitchNodeNotRegistered",instance="f"}', value: 1}
          - {labels: '{alertname="SmartSwitchPartWaits",instance="g"}', value: 1}
          - {labels: '{alertname="SmartSwitchPartHasFault",instance="h"}', value: 3}
          - {labels: '{alertname="SmartSwitchNodesDisagree",name="differs"}', value: 1}

  - name: Each fault raises its alert
    interval: 1m
    input_series:
      - {series: 'up{job="smartswitch",instance="a"}', values: "0x90"}
      - {series: 'up{job="smartswitch",instance="b"}', values: "1x90"}
      - {series: 'up{job="smartswitch",instance="c"}', values: "1x90"}
      - {series: 'smartswitch_directory_has_leader{instance="b",shard="1"}', values: "0x90"}
      - {series: 'smartswitch_pool_blocked_by_member{instance="b",pool="web",member="1"}', values: "1x90"}
      - {series: 'smartswitch_directory_voters{instance="b",shard="1"}', values: "2x90"}
      - {series: 'smartswitch_part_troubles{instance="b",part="hdfs"}', values: "1x90"}
      - {series: 'smartswitch_part_faults{instance="b",part="content"}', values: "1x90"}
      - {series: 'smartswitch_port_link_up{instance="b",port="lost"}', values: "1x40 0x49"}
      - {series: 'smartswitch_port_link_up{instance="b",port="unused"}', values: "0x90"}
      - {series: 'smartswitch_port_inactive_members{instance="b",port="bond"}', values: "1x90"}
      - {series: 'smartswitch_content_disk_errors_total{instance="b"}', values: "0+1x90"}
      - {series: 'smartswitch_content_disk_damaged_chunks_total{instance="b"}', values: "0+1x90"}
      - {series: 'smartswitch_content_disk_index_resets_total{instance="c"}', values: "1x90"}
      - {series: 'smartswitch_uptime_seconds{instance="c"}', values: "600x90"}
      - {series: 'smartswitch_certificate_expires_seconds{instance="b",section="admin.tls",file="admin.pem"}', values: "91200x90"}
      - {series: 'smartswitch_directory_lives_failed_total{instance="b"}', values: "0+1x90"}
      - {series: 'smartswitch_info{instance="b",version="1"}', values: "1x90"}
      - {series: 'smartswitch_info{instance="c",version="2"}', values: "1x90"}
      - {series: 'smartswitch_certificate_expires_seconds{instance="b",section="fabric"}', values: "91200x90"}
      - {series: 'smartswitch_server_up{instance="b",pool="web",server="s"}', values: "0x90"}
      - {series: 'smartswitch_kafka_broker_alive{instance="b",broker="k"}', values: "0x90"}
      - {series: 'smartswitch_kafka_topic_records_failed_total{instance="b",topic="v"}', values: "0+5x90"}
      - {series: 'smartswitch_kafka_topic_stopped{instance="b",topic="v"}', values: "1x90"}
      - {series: 'smartswitch_proxy_rejected_connections_total{instance="b",pool="web"}', values: "0+5x90"}
      - {series: 'smartswitch_content_damaged_copies_total{instance="b"}', values: "0+1x90"}
    # Each fault raises exactly one alert, which promtool's tests of alerts would need the whole text for.
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - {labels: '{alertname="SmartSwitchNodeDown"}', value: 1}
          - {labels: '{alertname="SmartSwitchShardWithoutLeader"}', value: 1}
          - {labels: '{alertname="SmartSwitchShardWithFewCopies"}', value: 1}
          - {labels: '{alertname="SmartSwitchPartWaits"}', value: 1}
          - {labels: '{alertname="SmartSwitchPartHasFault"}', value: 1}
          - {labels: '{alertname="SmartSwitchLinkDown"}', value: 2}
          - {labels: '{alertname="SmartSwitchCacheDiskErrors"}', value: 1}
          - {labels: '{alertname="SmartSwitchCacheDiskDamaged"}', value: 2}
          - {labels: '{alertname="SmartSwitchCertificateFileExpires"}', value: 1}
          - {labels: '{alertname="SmartSwitchDirectoryWritesFail"}', value: 1}
          - {labels: '{alertname="SmartSwitchCertificateExpires"}', value: 1}
          - {labels: '{alertname="SmartSwitchVersionsDiffer"}', value: 1}
          - {labels: '{alertname="SmartSwitchServerDown"}', value: 1}
          - {labels: '{alertname="SmartSwitchPoolNotCached"}', value: 1}
          - {labels: '{alertname="SmartSwitchKafkaBrokerDown"}', value: 1}
          - {labels: '{alertname="SmartSwitchKafkaViewErrors"}', value: 1}
          - {labels: '{alertname="SmartSwitchKafkaViewStopped"}', value: 1}
          - {labels: '{alertname="SmartSwitchClientsRejected"}', value: 1}
          - {labels: '{alertname="SmartSwitchDamagedCopies"}', value: 1}

  - name: An ordinary day, and single failures on an idle node, raise no alert on requests
    interval: 30s
    input_series:
      - {series: 'smartswitch_content_responses_total{instance="a",origin="web",result="complete"}', values: "0+100x40"}
      - {series: 'smartswitch_content_responses_total{instance="a",origin="web",result="client_error"}', values: "0+200x40"}
      - {series: 'smartswitch_content_responses_total{instance="a",origin="web",result="left"}', values: "0+100x40"}
      - {series: 'smartswitch_content_responses_total{instance="a",origin="web",result="gave_up"}', values: "0+5x40"}
      - {series: 'smartswitch_content_responses_total{instance="a",origin="web",result="server_error"}', values: "0+1x40"}
      - {series: 'smartswitch_content_responses_total{instance="a",origin="web",result="cut"}', values: "0+1x40"}
      - {series: 'smartswitch_content_wait_seconds_count{instance="a",origin="web",outcome="hit"}', values: "0+400x40"}
      - {series: 'smartswitch_content_wait_seconds_bucket{instance="a",origin="web",outcome="hit",le="2.5"}', values: "0+400x40"}
      - {series: 'smartswitch_content_wait_seconds_count{instance="a",origin="web",outcome="miss"}', values: "0+7x40"}
      - {series: 'smartswitch_content_wait_seconds_bucket{instance="a",origin="web",outcome="miss",le="2.5"}', values: "0x40"}
      - {series: 'smartswitch_hdfs_reads_total{instance="a",result="complete"}', values: "0+10x40"}
      - {series: 'smartswitch_hdfs_reads_total{instance="a",result="client_error"}', values: "0+10x40"}
      - {series: 'smartswitch_hdfs_reads_total{instance="a",result="left"}', values: "0+200x40"}
      - {series: 'smartswitch_hdfs_reads_total{instance="a",result="gave_up"}', values: "0+5x40"}
      - {series: 'smartswitch_hdfs_reads_total{instance="a",result="server_error"}', values: "0+1x40"}
      - {series: 'smartswitch_hdfs_wait_seconds_count{instance="a"}', values: "0+226x40"}
      - {series: 'smartswitch_hdfs_wait_seconds_bucket{instance="a",le="2.5"}', values: "0+220x40"}
      - {series: 'smartswitch_kafka_responses_total{instance="a",result="complete"}', values: "0+100x40"}
      - {series: 'smartswitch_kafka_responses_total{instance="a",result="closed"}', values: "0+30x40"}
      - {series: 'smartswitch_kafka_responses_total{instance="a",result="left"}', values: "0+30x40"}
      - {series: 'smartswitch_kafka_responses_total{instance="a",result="failed"}', values: "0+1x40"}
      - {series: 'smartswitch_kafka_wait_seconds_count{instance="a"}', values: "0+160x40"}
      - {series: 'smartswitch_kafka_wait_seconds_bucket{instance="a",le="2.5"}', values: "0+155x40"}
      - {series: 'smartswitch_proxy_requests_total{instance="a",pool="web",verb="get",outcome="done"}', values: "0+100x40"}
      - {series: 'smartswitch_proxy_requests_total{instance="a",pool="web",verb="get",outcome="unmet"}', values: "0+900x40"}
      - {series: 'smartswitch_proxy_requests_total{instance="a",pool="web",verb="get",outcome="client_error"}', values: "0+50x40"}
      - {series: 'smartswitch_proxy_requests_total{instance="a",pool="web",verb="get",outcome="refused"}', values: "0+50x40"}
      - {series: 'smartswitch_proxy_requests_total{instance="a",pool="web",verb="get",outcome="unavailable"}', values: "0+1x40"}
      - {series: 'smartswitch_proxy_server_answer_seconds_sum{instance="a",pool="web",server="s"}', values: "0+1x40"}
      - {series: 'smartswitch_proxy_server_answer_seconds_count{instance="a",pool="web",server="s"}', values: "0+1000x40"}
      - {series: 'smartswitch_content_responses_total{instance="idle",origin="web",result="server_error"}', values: "0x10 1x29"}
      - {series: 'smartswitch_content_responses_total{instance="idle",origin="web",result="gave_up"}', values: "0x10 1x29"}
      - {series: 'smartswitch_content_wait_seconds_count{instance="idle",origin="web"}', values: "0x10 1x29"}
      - {series: 'smartswitch_content_wait_seconds_bucket{instance="idle",origin="web",le="2.5"}', values: "0x40"}
      - {series: 'smartswitch_hdfs_reads_total{instance="idle",result="server_error"}', values: "0x10 1x29"}
      - {series: 'smartswitch_hdfs_wait_seconds_count{instance="idle"}', values: "0x10 1x29"}
      - {series: 'smartswitch_hdfs_wait_seconds_bucket{instance="idle",le="2.5"}', values: "0x40"}
      - {series: 'smartswitch_kafka_responses_total{instance="idle",result="failed"}', values: "0x10 1x29"}
      - {series: 'smartswitch_kafka_wait_seconds_count{instance="idle"}', values: "0x10 1x29"}
      - {series: 'smartswitch_kafka_wait_seconds_bucket{instance="idle",le="2.5"}', values: "0x40"}
      - {series: 'smartswitch_proxy_requests_total{instance="idle",pool="web",verb="get",outcome="unavailable"}', values: "0x10 1x29"}
      - {series: 'smartswitch_proxy_server_answer_seconds_sum{instance="idle",pool="web",server="s"}', values: "0x10 1x29"}
      - {series: 'smartswitch_proxy_server_answer_seconds_count{instance="idle",pool="web",server="s"}', values: "0x10 1x29"}
    promql_expr_test:
      - expr: count by (alertname, instance) (count_over_time(ALERTS[20m]))
        eval_time: 20m
        exp_samples: []

  - name: The restart of a memcached and the move of a Kafka leader do not fire
    interval: 30s
    input_series:
      - {series: 'smartswitch_proxy_requests_total{instance="a",pool="web",verb="get",outcome="done"}', values: "0+100x40"}
      - {series: 'smartswitch_proxy_requests_total{instance="a",pool="web",verb="get",outcome="unavailable"}', values: "0x10 100x29"}
      - {series: 'smartswitch_kafka_responses_total{instance="a",result="complete"}', values: "0+100x40"}
      - {series: 'smartswitch_kafka_responses_total{instance="a",result="failed"}', values: "0x10 100x29"}
    promql_expr_test:
      - expr: count by (alertname, instance) (count_over_time(ALERTS{alertstate="firing"}[20m]))
        eval_time: 20m
        exp_samples: []

  - name: Failed and slow requests raise an alert for their node, and for their origin or pool
    interval: 30s
    input_series:
      - {series: 'smartswitch_content_responses_total{instance="a",origin="healthy",result="complete"}', values: "0+10000x40"}
      - {series: 'smartswitch_content_responses_total{instance="a",origin="healthy",result="server_error"}', values: "0x40"}
      - {series: 'smartswitch_content_responses_total{instance="a",origin="answers-500",result="complete"}', values: "0x40"}
      - {series: 'smartswitch_content_responses_total{instance="a",origin="answers-500",result="server_error"}', values: "0+150x40"}
      - {series: 'smartswitch_content_responses_total{instance="b",origin="answers-500",result="complete"}', values: "0+10000x40"}
      - {series: 'smartswitch_content_responses_total{instance="b",origin="answers-500",result="server_error"}', values: "0x40"}
      - {series: 'smartswitch_content_responses_total{instance="a",origin="cuts",result="complete"}', values: "0x40"}
      - {series: 'smartswitch_content_responses_total{instance="a",origin="cuts",result="cut"}', values: "0+150x40"}
      - {series: 'smartswitch_content_responses_total{instance="a",origin="hangs",result="gave_up"}', values: "0+150x40"}
      - {series: 'smartswitch_content_wait_seconds_count{instance="a",origin="hangs"}', values: "0+150x40"}
      - {series: 'smartswitch_content_wait_seconds_bucket{instance="a",origin="hangs",le="2.5"}', values: "0x40"}
      - {series: 'smartswitch_content_responses_total{instance="a",origin="short-timeout",result="gave_up"}', values: "0+150x40"}
      - {series: 'smartswitch_content_responses_total{instance="a",origin="short-timeout",result="complete"}', values: "0+600x40"}
      - {series: 'smartswitch_content_wait_seconds_count{instance="a",origin="short-timeout"}', values: "0+150x40"}
      - {series: 'smartswitch_content_wait_seconds_bucket{instance="a",origin="short-timeout",le="2.5"}', values: "0+150x40"}
      - {series: 'smartswitch_content_responses_total{instance="a",origin="slow",result="complete"}', values: "0+150x40"}
      - {series: 'smartswitch_content_wait_seconds_count{instance="a",origin="slow"}', values: "0+150x40"}
      - {series: 'smartswitch_content_wait_seconds_bucket{instance="a",origin="slow",le="2.5"}', values: "0+100x40"}
      - {series: 'smartswitch_proxy_requests_total{instance="a",pool="full",verb="get",outcome="done"}', values: "0+600000x40"}
      - {series: 'smartswitch_proxy_requests_total{instance="a",pool="full",verb="set",outcome="server_error"}', values: "0+600x40"}
      - {series: 'smartswitch_proxy_requests_total{instance="a",pool="cut-off",verb="get",outcome="done"}', values: "0+980x40"}
      - {series: 'smartswitch_proxy_requests_total{instance="a",pool="cut-off",verb="get",outcome="unavailable"}', values: "0+390x40"}
      - {series: 'smartswitch_proxy_requests_total{instance="b",pool="cut-off",verb="get",outcome="done"}', values: "0+100000x40"}
      - {series: 'smartswitch_proxy_server_answer_seconds_sum{instance="a",pool="single",server="s"}', values: "0+30x40"}
      - {series: 'smartswitch_proxy_server_answer_seconds_count{instance="a",pool="single",server="s"}', values: "0+100x40"}
      - {series: 'smartswitch_proxy_server_answer_seconds_sum{instance="a",pool="pair",server="slow"}', values: "0+30x40"}
      - {series: 'smartswitch_proxy_server_answer_seconds_count{instance="a",pool="pair",server="slow"}', values: "0+100x40"}
      - {series: 'smartswitch_proxy_server_answer_seconds_sum{instance="a",pool="pair",server="fast"}', values: "0+1x40"}
      - {series: 'smartswitch_proxy_server_answer_seconds_count{instance="a",pool="pair",server="fast"}', values: "0+10000x40"}
      - {series: 'smartswitch_hdfs_reads_total{instance="a",result="complete"}', values: "0+100x40"}
      - {series: 'smartswitch_hdfs_reads_total{instance="a",result="cut"}', values: "0+20x40"}
      - {series: 'smartswitch_hdfs_wait_seconds_count{instance="a"}', values: "0+120x40"}
      - {series: 'smartswitch_hdfs_wait_seconds_bucket{instance="a",le="2.5"}', values: "0+60x40"}
      - {series: 'smartswitch_hdfs_reads_total{instance="b",result="gave_up"}', values: "0+20x40"}
      - {series: 'smartswitch_kafka_responses_total{instance="a",result="complete"}', values: "0+100x40"}
      - {series: 'smartswitch_kafka_responses_total{instance="a",result="failed"}', values: "0+20x40"}
      - {series: 'smartswitch_kafka_wait_seconds_count{instance="b"}', values: "0+100x40"}
      - {series: 'smartswitch_kafka_wait_seconds_bucket{instance="b",le="2.5"}', values: "0+50x40"}
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="SmartSwitchHttpRequestsFail",instance="a",origin="answers-500"}', value: 1}
          - {labels: '{alertname="SmartSwitchHttpRequestsFail",instance="a",origin="cuts"}', value: 1}
          - {labels: '{alertname="SmartSwitchHttpRequestsSlow",instance="a",origin="hangs"}', value: 1}
          - {labels: '{alertname="SmartSwitchHttpRequestsSlow",instance="a",origin="short-timeout"}', value: 1}
          - {labels: '{alertname="SmartSwitchHttpRequestsSlow",instance="a",origin="slow"}', value: 1}
          - {labels: '{alertname="SmartSwitchPoolRequestsFail",instance="a",pool="full",verb="set"}', value: 1}
          - {labels: '{alertname="SmartSwitchPoolRequestsFail",instance="a",pool="cut-off",verb="get"}', value: 1}
          - {labels: '{alertname="SmartSwitchPoolServerSlow",instance="a",pool="single",server="s"}', value: 1}
          - {labels: '{alertname="SmartSwitchPoolServerSlow",instance="a",pool="pair",server="slow"}', value: 1}
          - {labels: '{alertname="SmartSwitchHdfsReadsFail",instance="a"}', value: 1}
          - {labels: '{alertname="SmartSwitchHdfsReadsSlow",instance="a"}', value: 1}
          - {labels: '{alertname="SmartSwitchHdfsReadsSlow",instance="b"}', value: 1}
          - {labels: '{alertname="SmartSwitchKafkaRequestsFail",instance="a"}', value: 1}
          - {labels: '{alertname="SmartSwitchKafkaRequestsSlow",instance="b"}', value: 1}

  - name: Five failed HDFS reads of five fire, and the alert ends by itself
    interval: 15s
    input_series:
      - {series: 'smartswitch_hdfs_reads_total{instance="a",result="complete"}', values: "0x60"}
      - {series: 'smartswitch_hdfs_reads_total{instance="a",result="server_error"}', values: "0x20 5x39"}
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="SmartSwitchHdfsReadsFail",instance="a"}', value: 1}
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: []

  - name: Only a lasting loss of frames raises an alert
    interval: 1m
    input_series:
      - {series: 'smartswitch_port_rx_packets_total{instance="a",port="overloaded"}', values: "0+100000x40"}
      - {series: 'smartswitch_port_rx_missed_total{instance="a",port="overloaded"}', values: "0+1000x40"}
      - {series: 'smartswitch_port_rx_packets_total{instance="a",port="stalled"}', values: "7x40"}
      - {series: 'smartswitch_port_rx_missed_total{instance="a",port="stalled"}', values: "0+1000x40"}
      - {series: 'smartswitch_port_rx_packets_total{instance="a",port="burst"}', values: "0+100000x40"}
      - {series: 'smartswitch_port_rx_missed_total{instance="a",port="burst"}', values: "0x17 50000x22"}
      - {series: 'smartswitch_port_rx_packets_total{instance="a",port="rare"}', values: "0+100000x40"}
      - {series: 'smartswitch_port_rx_missed_total{instance="a",port="rare"}', values: "0+10x40"}
      - {series: 'smartswitch_port_rx_packets_total{instance="a",port="idle"}', values: "0x40"}
      - {series: 'smartswitch_port_rx_missed_total{instance="a",port="idle"}', values: "0x40"}
    promql_expr_test:
      - expr: count by (alertname, port) (count_over_time(ALERTS{alertstate="firing"}[40m]))
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="SmartSwitchPortLosesFrames",port="overloaded"}', value: 1}
          - {labels: '{alertname="SmartSwitchPortLosesFrames",port="stalled"}', value: 1}

  - name: Only a filter that is bypassed for long raises an alert
    interval: 1m
    input_series:
      - {series: 'smartswitch_filter_bypassed_total{instance="a",filter="overloaded"}', values: "0+2000x40"}
      - {series: 'smartswitch_filter_failed_total{instance="a",filter="overloaded"}', values: "0x40"}
      - {series: 'smartswitch_filter_matched_total{instance="a",filter="overloaded"}', values: "0+1000x40"}
      - {series: 'smartswitch_filter_unmatched_total{instance="a",filter="overloaded"}', values: "0+100000x40"}
      - {series: 'smartswitch_filter_bypassed_total{instance="a",filter="burst"}', values: "0x17 50000x22"}
      - {series: 'smartswitch_filter_failed_total{instance="a",filter="burst"}', values: "0x40"}
      - {series: 'smartswitch_filter_matched_total{instance="a",filter="burst"}', values: "0+1000x40"}
      - {series: 'smartswitch_filter_unmatched_total{instance="a",filter="burst"}', values: "0+100000x40"}
      - {series: 'smartswitch_filter_bypassed_total{instance="a",filter="rare"}', values: "0+100x40"}
      - {series: 'smartswitch_filter_failed_total{instance="a",filter="rare"}', values: "0x40"}
      - {series: 'smartswitch_filter_matched_total{instance="a",filter="rare"}', values: "0+1000x40"}
      - {series: 'smartswitch_filter_unmatched_total{instance="a",filter="rare"}', values: "0+100000x40"}
      - {series: 'smartswitch_filter_bypassed_total{instance="a",filter="idle"}', values: "0x40"}
      - {series: 'smartswitch_filter_failed_total{instance="a",filter="idle"}', values: "0x40"}
      - {series: 'smartswitch_filter_matched_total{instance="a",filter="idle"}', values: "0x40"}
      - {series: 'smartswitch_filter_unmatched_total{instance="a",filter="idle"}', values: "0x40"}
    promql_expr_test:
      - expr: count by (alertname, filter) (count_over_time(ALERTS{alertstate="firing"}[40m]))
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="SmartSwitchFilterBypassed",filter="overloaded"}', value: 1}

  - name: Each service that rejects clients is named
    interval: 30s
    input_series:
      - {series: 'smartswitch_proxy_rejected_connections_total{instance="a",pool="web"}', values: "0+1x40"}
      - {series: 'smartswitch_http_rejected_connections_total{instance="a",server="content"}', values: "0+1x40"}
      - {series: 'smartswitch_hdfs_rejected_connections_total{instance="a"}', values: "0+1x40"}
      - {series: 'smartswitch_kafka_rejected_connections_total{instance="a"}', values: "0+1x40"}
    alert_rule_test:
      - eval_time: 5m
        alertname: SmartSwitchClientsRejected
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, protocol: memcached, pool: web}
            exp_annotations:
              summary: "Node a rejects memcached clients of `web`: there are too many connections."
              action: &raise "Raise `max_connections` in the section of that service, or find the client that opens so many."
          - exp_labels: {severity: warning, instance: a, protocol: HTTP, server: content}
            exp_annotations:
              summary: "Node a rejects HTTP clients of `content`: there are too many connections."
              action: *raise
          - exp_labels: {severity: warning, instance: a, protocol: HDFS}
            exp_annotations:
              summary: "Node a rejects HDFS clients: there are too many connections."
              action: *raise
          - exp_labels: {severity: warning, instance: a, protocol: Kafka}
            exp_annotations:
              summary: "Node a rejects Kafka clients: there are too many connections."
              action: *raise
