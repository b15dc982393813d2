# For `promtool test rules`: each rule fires, and what is muted is left out.
rule_files: [/usr/share/lucia/prometheus-rules.yml]
tests:
  - input_series:
      - {series: 'up{job="lucia"}', values: 0x4400}
      - {series: 'lucia_site_finding{job="lucia",kind="backup",severity="warning"}', values: 1x4400}
      - {series: 'lucia_site_finding{job="lucia",kind="machine-waiting",severity="info"}', values: 1x4400}
      - {series: 'lucia_node_muted{job="lucia",node="a"}', values: 0x4400}
      - {series: 'lucia_node_muted{job="lucia",node="muted"}', values: 1x4400}
      - {series: 'lucia_node_online{job="lucia",node="a"}', values: 0x4400}
      - {series: 'lucia_node_online{job="lucia",node="muted"}', values: 0x4400}
      - {series: 'lucia_node_finding{job="lucia",node="a",kind="frozen",severity="critical"}', values: 1x4400}
      - {series: 'lucia_node_finding{job="lucia",node="muted",kind="frozen",severity="critical"}', values: 1x4400}
      - {series: 'lucia_node_updates_security{job="lucia",node="a"}', values: 2x4400}
      - {series: 'lucia_node_updates_security{job="lucia",node="muted"}', values: 2x4400}
      - {series: 'lucia_node_online{job="lucia",node="b"}', values: 0x4400}
      - {series: 'lucia_node_updates_security{job="lucia",node="b"}', values: 2x4400}
      - {series: 'lucia_node_finding{job="lucia",node="b",kind="stack",severity="warning",subject="shop"}', values: 1x4400}
      - {series: 'lucia_node_finding{job="lucia",node="b",kind="disk-full",severity="warning",subject="/srv"}', values: 1x4400}
      - {series: 'lucia_node_finding{job="lucia",node="b",kind="disk-full",severity="warning",subject="/"}', values: 1x4400}
      - {series: 'lucia_node_alert_muted{job="lucia",node="b",kind="offline"}', values: 1x4400}
      - {series: 'lucia_node_alert_muted{job="lucia",node="b",kind="security-updates"}', values: 1x4400}
      - {series: 'lucia_node_alert_muted{job="lucia",node="b",kind="stack"}', values: 1x4400}
      - {series: 'lucia_node_alert_muted{job="lucia",node="b",kind="disk-full",subject="/srv"}', values: 1x4400}
    promql_expr_test:
      - expr: count by (alertname, node, severity) (ALERTS{alertstate="firing"})
        eval_time: 73h
        exp_samples:
          - {labels: '{alertname="LuciaScrapeFailed",severity="critical"}', value: 1}
          - {labels: '{alertname="LuciaSiteFinding",severity="warning"}', value: 1}
          - {labels: '{alertname="LuciaNodeOffline",node="a",severity="critical"}', value: 1}
          - {labels: '{alertname="LuciaNodeFinding",node="a",severity="critical"}', value: 1}
          - {labels: '{alertname="LuciaNodeFinding",node="b",severity="warning"}', value: 1}
          - {labels: '{alertname="LuciaSecurityUpdatesWaiting",node="a",severity="warning"}', value: 1}
