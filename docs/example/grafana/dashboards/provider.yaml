apiVersion: 1
providers:
  - name: example
    type: file
    allowUiUpdates: true
    options: {path: /etc/grafana/provisioning/dashboards}
