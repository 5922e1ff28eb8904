# For promtool test rules. Each case is healthy for ten minutes, then raises exactly one alert.
rule_files: [../../../mdcluster/share/monitoring/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - series: up{job="mdcluster",instance="a"}
        values: 1+0x10 0+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterDaemonDown"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_io_lease_seconds{job="mdcluster",node="a"}
        values: 2+0x10 0+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterWritesSuspended"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_waiting_seconds{job="mdcluster",node="s",cause="lease"}
        values: 5+0x10 100+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterReadsBlocked"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_has_writer{job="mdcluster",node="a"}
        values: 1+0x10 0+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterNoWriter"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_waiting_seconds{job="mdcluster",cause="fencing"}
        values: 20+0x10 200+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterFencingStuck"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_forecast_state{job="mdcluster",node="a",state="at_risk"}
        values: 0+0x10 1+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterForecastAtRisk"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_member_state{job="mdcluster",array="data",member="m",state="faulty"}
        values: 0+0x10 1+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterMemberFailed"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_array_suspended_seconds{job="mdcluster",array="data"}
        values: 1+0x10 90+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterRangeStuck"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_array_health{job="mdcluster",node="a",array="data"}
        values: 0+0x10 2+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterArrayBlocked"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_array_degraded{job="mdcluster",array="data"}
        values: 0+0x10 1+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterArrayDegraded"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_array_problem{job="mdcluster",node="a",array="data",cause="unreadable"}
        values: _x11 1+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterDataUnreadable"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_array_health{job="mdcluster",node="a",array="data"}
        values: 0+0x10 1+0x10
      - series: mdcluster_health{job="mdcluster",node="a"}
        values: 0+0x10 1+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterArrayUnhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_array_health{job="mdcluster",node="a",array="data"}
        values: 0+0x21
      - series: mdcluster_health{job="mdcluster",node="a"}
        values: 0+0x10 1+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterUnhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_waiting_seconds{job="mdcluster",node="a",cause="slow"}
        values: _x11 1+60x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterMemberSlow"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_link_up{job="mdcluster",peer="b",link="0"}
        values: 1+0x10 0+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterLinkDown"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_witness_healthy{job="mdcluster",node="a"}
        values: 1+0x10 0+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterWitnessUnhealthy"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_fences_total{job="mdcluster",node="a"}
        values: 1+0x10 2+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterNodeFenced"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_elections_total{job="mdcluster",node="a"}
        values: 1+0x10 2+1x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterFrequentElections"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_journal_fsync_seconds_sum{job="mdcluster",node="a"}
        values: 0+0.01x10 1+1x10
      - series: mdcluster_journal_fsync_seconds_count{job="mdcluster",node="a"}
        values: 0+1x10 11+1x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterSlowJournal"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_refusals_total{job="mdcluster",node="a"}
        values: 3+0x10 4+30x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterConnectionsRefused"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_array_last_check_mismatch_bytes{job="mdcluster",array="data",kind="check"}
        values: 0+0x10 4096+0x10
      - series: mdcluster_array_last_check_mismatch_bytes{job="mdcluster",array="repaired",kind="repair"}
        values: 4096+0x10 4096+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterMismatches"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_array_created_timestamp_seconds{job="mdcluster",array="data"}
        values: -9000000+0x10 -9000000+0x10
      - series: mdcluster_array_last_check_timestamp_seconds{job="mdcluster",array="data",kind="check"}
        values: -3887100+0x10 -3887100+0x10
      - series: mdcluster_array_running_nodes{job="mdcluster",array="data"}
        values: 3+0x10 3+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterCheckOverdue"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_failover_down{job="mdcluster",array="data"}
        values: 0+0x10 1+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterFailoverDown"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_guest_down{job="mdcluster",array="pool",guest="web"}
        values: 0+0x10 1+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MdclusterGuestDown"}', value: 1}]
  - interval: 1m
    input_series:
      - series: mdcluster_guest_crashes{job="mdcluster",array="pool",guest="web"}
        values: 0+0x10 1+0x10
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{alertname="MdclusterGuestCrashed"}', value: 1}]
