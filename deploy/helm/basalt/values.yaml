# single, group, cluster or group-cluster. It cannot be changed later.
mode: single

group:
  # 3 or 5, also for each group of a group-cluster. It cannot be changed later.
  members: 3

cluster:
  primaries: 3
  replicasPerPrimary: 1

groupCluster:
  # Raising it adds groups and gives them slots. To lower it, first drain and delete the last groups: see README.md.
  groups: 3

image:
  # The image that you have built from deploy/container and pushed.
  repository: basalt
  # Empty means the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

auth:
  # Empty means a random password, which upgrades keep.
  password: ""
  # A Secret of your own, instead of the password above.
  existingSecret: ""
  # The key of the password in that Secret. Empty means that the Secret has the files of make-secrets.sh.
  existingSecretKey: password

persistence:
  # A volume and an append-only file for each pod. Both kinds of cluster need them. They cannot be changed later.
  # Without them, a group stops until GROUP RECOVER FORCE if most of its pods are replaced at once, and starts empty if
  # all are.
  enabled: true
  size: 8Gi
  # Empty means the default class.
  storageClass: ""

tier:
  # Moves cold values to a scratch volume of each pod, which should be a local SSD.
  enabled: false
  # The volume, in whole G, Gi, T or Ti. The tier takes 90 % of it minus 64 MiB, so allow 1.5 times the cold data.
  size: 32Gi
  # emptyDir uses the machine's disk: add the size to resources.requests.ephemeral-storage, and to any such limit.
  # ephemeral claims a volume that is deleted with the pod.
  volume: emptyDir
  # For an ephemeral volume. Empty means the default class.
  storageClass: ""
  # Also moves packed hashes and JSON, not only strings.
  collections: false

resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}
# A size, or a share of resources.limits.memory.
maxmemory: 75%
# Raise this together with the container's CPUs.
shards: 1

# Further lines for basalt.conf, such as "maxmemory-policy allkeys-adaptive". A change restarts the pods.
config: ""

metrics:
  enabled: true
  # Needs the Prometheus Operator.
  serviceMonitor:
    enabled: false
    interval: 15s
    labels: {}

# For a group or a cluster: an eviction takes one pod at a time, in a group-cluster one of each group.
podDisruptionBudget:
  enabled: true
# For a group or a cluster: how long all pods must have been ready before the next one is created or updated.
# Keep it 10 above the seconds for which the cluster's DNS caches answers, usually 30.
minReadySeconds: 40
# DoNotSchedule forces the pods to be spread evenly over the machines.
whenUnsatisfiable: ScheduleAnyway

podAnnotations: {}
nodeSelector: {}
tolerations: []
# Meets the restricted Pod Security Standard.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  seccompProfile: {type: RuntimeDefault}
