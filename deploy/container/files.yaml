# The files that containers mount. Included by every topology.
configs:
  node.conf: {file: node.conf}
  sentinel.conf: {file: sentinel.conf}
secrets:
  node-auth.conf: {file: secrets/node-auth.conf}
  node-password: {file: secrets/node-password}
  sentinel-auth.conf: {file: secrets/sentinel-auth.conf}
  sentinel-password: {file: secrets/sentinel-password}
