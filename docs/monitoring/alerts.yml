# Alert rules for Cistern gateways. None fires while a gateway restarts or another one takes over.
# severity: critical means that records are not accepted, or not drained although the upstream responds.
# On a site, several gateways can report the same fault: let Alertmanager group by alertname and site.
# "unless on (report_key)" drops what `cistern fleet` says about a gateway that Prometheus scrapes directly.

groups:
  - name: cistern
    rules:
      # If its reports are missing too, CisternSiteOffline or CisternGatewayUnresponsive fires instead.
      - alert: CisternGatewayUnreachable
        expr: >-
          up{job="cistern"} == 0 unless on (job, instance)
          (last_over_time(cistern_info{report_key!=""}[7d]) and on (report_key) cistern_warning{code="GATEWAY_UNRESPONSIVE"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the gateway does not respond"
          description: "Check its power and its network. Its records stay on its disk. On a site, the other gateways take over, and devices can use them."

      # The next three are from /metrics of `cistern fleet --serve`, where a failed uplink silences a whole site.
      - alert: CisternSiteOffline
        expr: >-
          count by (site) (cistern_warning{code="GATEWAY_UNRESPONSIVE"} == 1 unless on (report_key) cistern_info{report_key!=""})
          unless on (site) cistern_report_alive == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.site }}: the site does not report"
          description: "Check its uplink and its power. If only the uplink has failed, the site stores messages, and delivers them when it is back."

      # In an outage the gateways become overdue one by one. So another one must have reported much more recently.
      - alert: CisternGatewayUnresponsive
        expr: >-
          cistern_warning{code="GATEWAY_UNRESPONSIVE"} == 1 and on (site) cistern_report_alive == 1
          unless on (report_key) cistern_report_age_seconds < on (site) group_left () 2 * min by (site) (cistern_report_age_seconds)
          unless on (report_key) cistern_info{report_key!=""}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the gateway does not report, although its site does"
          description: "Check its power, its network and its uplink. Records that it has acknowledged are on its disk, and are delivered when it is back."

      - alert: CisternReportsUnreadable
        expr: cistern_warning{code="REPORTS_UNREAD"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: `cistern fleet` can't read all reports of the gateways"
          description: "Until it can, its metrics are old or incomplete. Its web UI shows the reason and a hint."

      - alert: CisternGatewayRestarts
        expr: changes(process_start_time_seconds{job="cistern"}[1h]) > 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the gateway starts again and again"
          description: "`cistern bundle` collects its log and its state. The last lines of the log before a start have the reason."

      # An early notice that covers a weekend. CisternDisk follows a day before the disk is full.
      - alert: CisternDiskFullSoon
        expr: cistern_storage_time_until_full_seconds < 3 * 86400 and cistern_storage_filling == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the disk will be full in {{ $value | humanizeDuration }}"
          description: "Bring the uplink back, or raise max_bytes in [storage]. Otherwise records will be rejected or dropped, depending on each stream's when_full."

  # Each error and warning of a gateway fires one of these. Use the label "code" to route or silence a single one.
  - name: cistern-warnings
    rules:
      - alert: CisternFailing
        expr: cistern_warning{severity="error",code!="GATEWAY_UNRESPONSIVE"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: records are not accepted, or not drained ({{ $labels.code }})"
          description: "`cistern status` has the cause and the fix."

      - alert: CisternRecords
        expr: cistern_warning{severity="warning",area="records"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: acknowledged records are lost or at risk ({{ $labels.code }})"
          description: "`cistern status` has the cause and the fix."

      - alert: CisternDisk
        expr: (cistern_warning{severity="warning",area="disk"} or cistern_warning{code="DISK_DAMAGED"}) == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a disk needs attention ({{ $labels.code }})"
          description: "`cistern status` has the cause and the fix."

      - alert: CisternSite
        expr: cistern_warning{severity="warning",area="site"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the site has less redundancy than it should ({{ $labels.code }})"
          description: "`cistern status` has the cause and the fix."

      - alert: CisternUplink
        expr: cistern_warning{severity="warning",area="uplink"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: records are delayed on their way upstream ({{ $labels.code }})"
          description: "`cistern status` has the cause and the fix."

      - alert: CisternDevices
        expr: cistern_warning{severity="warning",area="devices"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: some devices can't publish or receive ({{ $labels.code }})"
          description: "`cistern status` has the cause and the fix."

      - alert: CisternGateway
        expr: cistern_warning{severity="warning",area="gateway"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a gateway's configuration or hardware needs attention ({{ $labels.code }})"
          description: "`cistern status` has the cause and the fix."
