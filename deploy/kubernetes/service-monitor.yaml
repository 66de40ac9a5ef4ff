# For the Prometheus Operator: scrapes the nodes of all topologies as the user "metrics".
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: basalt
spec:
  selector:
    matchExpressions:
      - {key: app, operator: In, values: [basalt, basalt-cluster, basalt-group]}
  endpoints:
    - port: metrics
      path: /metrics
      interval: 15s
      basicAuth:
        username: {name: basalt, key: metrics-user}
        password: {name: basalt, key: metrics-password}
