# A group of three members that elect their primary themselves. The group is named "group".
# group.yaml is a different topology, with Sentinel processes.
apiVersion: v1
kind: ConfigMap
metadata:
  name: basalt-group
data:
  basalt.conf: |
    include /secrets/node-auth.conf
    dir /data
    appendonly yes
    # Without this line, a group in which two members crash at once stops until GROUP RECOVER FORCE.
    # With it, every write waits for the volumes.
    # appendfsync always
    repl-diskless-sync-delay 0
    group-primary-port 7379
    group-sentinel-port 26379
    metrics-port 9121
    # Raise this together with the container's CPUs.
    shards 1
    # A share of the container's memory limit. A full node refuses writes. For a cache, enable the second line.
    maxmemory 75%
    # maxmemory-policy allkeys-adaptive
---
# Gives each member its host name.
apiVersion: v1
kind: Service
metadata:
  name: basalt-group
  labels: {app: basalt-group}
spec:
  clusterIP: None
  # Pods must find each other before they are ready, and while they terminate.
  publishNotReadyAddresses: true
  selector: {app: basalt-group}
  ports:
    - {name: redis, port: 6379}
    - {name: metrics, port: 9121}
---
# For any client: every ready member leads its connections to the primary.
apiVersion: v1
kind: Service
metadata:
  name: basalt-group-primary
spec:
  selector: {app: basalt-group}
  ports:
    - {name: primary, port: 6379, targetPort: primary}
---
# For clients that ask a Sentinel for the primary.
apiVersion: v1
kind: Service
metadata:
  name: basalt-group-sentinel
spec:
  selector: {app: basalt-group}
  ports:
    - {name: sentinel, port: 26379, targetPort: sentinel}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: basalt-group
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: basalt-group}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: basalt-group
spec:
  serviceName: basalt-group
  # The members are the addresses in args below. Scaling does not change them.
  replicas: 3
  # A first start needs all members, and no pod is ready without a majority.
  podManagementPolicy: Parallel
  # Time for the others to notice a restarted pod before an update takes the next one.
  minReadySeconds: 15
  selector:
    matchLabels: {app: basalt-group}
  template:
    metadata:
      labels: {app: basalt-group}
    spec:
      # A primary hands over on SIGTERM, so no preStop hook is needed.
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
            matchLabels: {app: basalt-group}
      containers:
        - name: basalt
          image: basalt:0.1.0
          env:
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          args:
            - /config/basalt.conf
            - --group
            - group
            - basalt-group-0.basalt-group.$(NAMESPACE).svc:6379
            - basalt-group-1.basalt-group.$(NAMESPACE).svc:6379
            - basalt-group-2.basalt-group.$(NAMESPACE).svc:6379
          ports:
            - {name: redis, containerPort: 6379}
            - {name: primary, containerPort: 7379}
            - {name: sentinel, containerPort: 26379}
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
          # Fails until the member has caught up, which holds back updates and evictions.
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
        - {name: config, configMap: {name: basalt-group}}
        - {name: secrets, secret: {secretName: basalt}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}
