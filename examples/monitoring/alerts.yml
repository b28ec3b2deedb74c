# Alert rules for the metrics of `muster web`. Name this file under `rule_files` in Prometheus' configuration.
groups:
  - name: muster
    rules:
      - alert: MusterWebDown
        expr: up{job="muster"} == 0
        for: 5m
        annotations: { summary: "`muster web` at {{ $labels.instance }} does not answer, so no other alert can fire." }
      - alert: MusterMasterDown
        expr: muster_up == 0
        for: 5m
        annotations: { summary: "The master of {{ $labels.project }} does not answer." }
      - alert: MusterSiteLost
        expr: muster_site_up == 0
        for: 10m
        annotations: { summary: "{{ $labels.site }} has no link to {{ $labels.project }}." }
      - alert: MusterNoStandby
        expr: muster_standby_in_sync == 0 and max_over_time(muster_standby_in_sync[7d]) == 1
        for: 10m
        annotations: { summary: "{{ $labels.project }} had a standby, and has none in sync." }
      - alert: MusterCatalogDown
        expr: muster_catalog_up == 0
        for: 2m
        annotations: { summary: "No majority of the catalog's replicas answers." }
      - alert: MusterReplicaDown
        expr: muster_catalog_replica_up == 0
        for: 10m
        annotations: { summary: "The replica {{ $labels.replica }} does not answer." }
      - alert: MusterPoolBlocked
        expr: muster_pool_blocked == 1
        for: 30m
        annotations: { summary: "The pool {{ $labels.pool }} at {{ $labels.site }} starts no workers." }
      - alert: MusterCertificateExpires
        expr: muster_certificate_warning == 1
        for: 1h
        annotations: { summary: "A certificate of {{ $labels.project }} expires within a week." }
