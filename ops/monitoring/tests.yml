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
      - {series: 'smartswitch_certificate_expires_seconds{instance="a"}', values: "9000000x90"}
      - {series: 'smartswitch_directory_waits{instance="a"}', values: "0x90"}
      - {series: 'smartswitch_directory_waits{instance="joined"}', values: "1x90"}
      - {series: 'smartswitch_join_member{instance="joined"}', values: "1x90"}
      - {series: 'smartswitch_info{instance="a",version="1"}', values: "1x90"}
      - {series: 'smartswitch_fabric_certificate_expires_seconds{instance="a"}', values: "9000000x90"}
      - {series: 'smartswitch_proxy_server_alive{instance="a",pool="web",server="s"}', values: "1x90"}
    alert_rule_test:
      - {eval_time: 80m, alertname: SmartSwitchNodeDown}
      - {eval_time: 80m, alertname: SmartSwitchShardWithoutLeader}
      - {eval_time: 80m, alertname: SmartSwitchShardWithFewCopies}
      - {eval_time: 80m, alertname: SmartSwitchNodeWaits}
      - {eval_time: 80m, alertname: SmartSwitchPartWaits}
      - {eval_time: 80m, alertname: SmartSwitchPartHasFault}
      - {eval_time: 80m, alertname: SmartSwitchCacheDiskErrors}
      - {eval_time: 80m, alertname: SmartSwitchCacheDiskDamaged}
      - {eval_time: 80m, alertname: SmartSwitchCertificateFileExpires}
      - {eval_time: 80m, alertname: SmartSwitchCertificateExpires}
      - {eval_time: 80m, alertname: SmartSwitchVersionsDiffer}
      - {eval_time: 80m, alertname: SmartSwitchServerDown}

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
      - {series: 'smartswitch_certificate_expires_seconds{instance="b"}', values: "91200x90"}
      - {series: 'smartswitch_directory_waits{instance="b"}', values: "1x90"}
      - {series: 'smartswitch_directory_lives_failed_total{instance="b"}', values: "0+1x90"}
      - {series: 'smartswitch_info{instance="b",version="1"}', values: "1x90"}
      - {series: 'smartswitch_info{instance="c",version="2"}', values: "1x90"}
      - {series: 'smartswitch_fabric_certificate_expires_seconds{instance="b"}', values: "91200x90"}
      - {series: 'smartswitch_proxy_server_alive{instance="b",pool="web",server="s"}', values: "0x90"}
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
          - {labels: '{alertname="SmartSwitchNodeWaits"}', value: 1}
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
