global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts*.yml

scrape_configs:
  # The alert BasaltDown relies on this name.
  - job_name: basalt
    basic_auth:
      username: prometheus
      password_file: basalt-password
    # For `metrics-tls yes`; the client certificate is not needed with `tls-auth-clients no`.
    #scheme: https
    #tls_config: {ca_file: ca.crt, cert_file: client.crt, key_file: client.key}
    static_configs:
      # The metrics-port of every node and Sentinel.
      - targets: ["127.0.0.1:9121"]
