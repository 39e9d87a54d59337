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
      - {series: 'smartswitch_directory_waits{instance="a"}', values: "1x20"}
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
