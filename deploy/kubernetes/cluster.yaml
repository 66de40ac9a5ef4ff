# A cluster of three primaries with a replica each.
apiVersion: v1
kind: ConfigMap
metadata:
  name: basalt-cluster
data:
  basalt.conf: |
    include /secrets/node-auth.conf
    dir /data
    appendonly yes
    repl-diskless-sync-delay 0
    metrics-port 9121
    # Raise this together with the container's CPUs.
    shards 1
    # A share of the container's memory limit. A full node refuses writes. For a cache, enable the second line.
    maxmemory 75%
    # maxmemory-policy allkeys-adaptive
    cluster-enabled yes
    cluster-node-timeout 5000
    cluster-preferred-endpoint-type hostname
    # A primary hands its slots over before it ends, so no preStop hook is needed.
    cluster-failover-on-sigterm yes
---
apiVersion: v1
kind: Service
metadata:
  name: basalt-cluster
  labels: {app: basalt-cluster}
spec:
  clusterIP: None
  # Pods must find each other before they are ready, and while they terminate.
  publishNotReadyAddresses: true
  selector: {app: basalt-cluster}
  ports:
    - {name: redis, port: 6379}
    - {name: metrics, port: 9121}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: basalt-cluster
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: basalt-cluster}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: basalt-cluster
spec:
  serviceName: basalt-cluster
  replicas: 6
  podManagementPolicy: Parallel
  # Time for the others to notice a restarted pod before an update takes the next one.
  minReadySeconds: 15
  selector:
    matchLabels: {app: basalt-cluster}
  template:
    metadata:
      labels: {app: basalt-cluster}
    spec:
      terminationGracePeriodSeconds: 120
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: basalt-cluster}
      containers:
        - name: basalt
          image: basalt:0.1.0
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          args: [/config/basalt.conf, --cluster-announce-hostname, $(POD).basalt-cluster.$(NAMESPACE).svc]
          ports:
            - {name: redis, containerPort: 6379}
            - {name: metrics, containerPort: 9121}
          startupProbe:
            exec:
              command: [basalt, --healthcheck, alive, --pass-file, /secrets/node-password]
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 90
          livenessProbe:
            exec:
              command: [basalt, --healthcheck, alive, --pass-file, /secrets/node-password]
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            exec:
              command: [basalt, --healthcheck, ready, --pass-file, /secrets/node-password]
            periodSeconds: 2
            timeoutSeconds: 5
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /config, readOnly: true}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            - {name: data, mountPath: /data}
      volumes:
        - {name: config, configMap: {name: basalt-cluster}}
        - {name: secrets, secret: {secretName: basalt}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}
---
# The cluster bus has no password: only the nodes may reach it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: basalt-cluster
spec:
  podSelector:
    matchLabels: {app: basalt-cluster}
  ingress:
    - ports: [{port: 6379}, {port: 9121}]
    - ports: [{port: 16379}]
      from:
        - podSelector:
            matchLabels: {app: basalt-cluster}
---
# Assigns slots and replicas, unless that has been done.
apiVersion: batch/v1
kind: Job
metadata:
  name: basalt-cluster-create
spec:
  activeDeadlineSeconds: 1800
  template:
    spec:
      restartPolicy: OnFailure
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: create
          image: redis:7.2
          env:
            - {name: REDISCLI_AUTH, valueFrom: {secretKeyRef: {name: basalt, key: node-password}}}
          command:
            - sh
            - -ec
            - |
              for index in 0 1 2 3 4 5; do
                host=basalt-cluster-$index.basalt-cluster
                until redis-cli -h $host ping | grep PONG; do sleep 1; done
                set -- "$@" $host:6379
              done
              redis-cli -h $host cluster info | grep cluster_slots_assigned:16384 ||
                redis-cli --cluster create "$@" --cluster-replicas 1 --cluster-yes
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
