# Alert rules for the metrics at /api/host/metrics, scraped as the job "lucia". See "Use Prometheus and Ansible".
groups:
  - name: lucia
    rules:
      - alert: LuciaScrapeFailed
        expr: up{job="lucia"} == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Prometheus cannot read the controller, so no other alert for Lucia works
          description: "Check that the API token has not expired, and run: luciactl status"

      - alert: LuciaNodeOffline
        expr: >
          lucia_node_online == 0 unless lucia_node_muted == 1
          unless on (job, node) lucia_node_alert_muted{kind="offline"}
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.node }} is offline"
          description: "Run: luciactl why {{ $labels.node }}"

      # These two take their severity from the finding.
      - alert: LuciaNodeFinding
        expr: >
          lucia_node_finding{severity!="info"} unless on (job, node) lucia_node_muted == 1
          unless on (job, node, kind) lucia_node_alert_muted{subject=""}
          unless on (job, node, kind, subject) lucia_node_alert_muted
        for: 5m
        annotations:
          summary: "{{ $labels.node }}: {{ $labels.kind }}"
          description: "Run: luciactl why {{ $labels.node }}"

      - alert: LuciaSiteFinding
        expr: lucia_site_finding{severity!="info"}
        for: 5m
        annotations:
          summary: "The site needs attention: {{ $labels.kind }}"
          description: "Run on the site's host: lucia-enrollment-worker doctor"

      - alert: LuciaSecurityUpdatesWaiting
        # A node that is off, or a restart of the controller, must not restart the three days.
        expr: >
          last_over_time(lucia_node_updates_security[1d]) > 0 unless lucia_node_muted == 1
          unless on (job, node) lucia_node_alert_muted{kind="security-updates"}
        for: 3d
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.node }} has had security updates for three days"
          description: "Run: luciactl updates install {{ $labels.node }}"
