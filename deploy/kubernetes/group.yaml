# A primary, two replicas and three Sentinels, which monitor the primary under the name "group".
# Despite the file's name, this is not a Basalt group: a failover can lose acknowledged writes.
# For a group, use quorum-group.yaml.
apiVersion: v1
kind: ConfigMap
metadata:
  name: basalt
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
---
apiVersion: v1
kind: Service
metadata:
  name: basalt
  labels: {app: basalt}
spec:
  clusterIP: None
  # Pods must find each other before they are ready, and while they terminate.
  publishNotReadyAddresses: true
  selector: {app: basalt}
  ports:
    - {name: redis, port: 6379}
    - {name: metrics, port: 9121}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: basalt
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: basalt}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: basalt
spec:
  serviceName: basalt
  replicas: 3
  # With Parallel, an update would end a pod while another is down.
  podManagementPolicy: OrderedReady
  # Time for the others to notice a restarted pod before an update takes the next one.
  minReadySeconds: 40
  selector:
    matchLabels: {app: basalt}
  template:
    metadata:
      labels: {app: basalt}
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
            matchLabels: {app: basalt}
      containers:
        - name: basalt
          image: basalt:0.6.0
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            # For --join and --hand-over. Kubernetes expands no variables in the command of a hook.
            - name: BASALT_NODE
              value: $(POD).basalt.$(NAMESPACE).svc
            - name: BASALT_SENTINELS
              value: basalt-sentinel-0.basalt-sentinel,basalt-sentinel-1.basalt-sentinel,basalt-sentinel-2.basalt-sentinel
          args: [--join, group, --pass-file, /secrets/sentinel-password, --, /config/basalt.conf]
          lifecycle:
            preStop:
              exec:
                command: [basalt, --hand-over, group, --pass-file, /secrets/sentinel-password]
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
              # Also passes while other pods are missing, because Kubernetes would not create them otherwise.
              command: [basalt, --healthcheck, ready, --service, basalt, --pods, "3", --pass-file, /secrets/node-password]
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
        - {name: config, configMap: {name: basalt}}
        - {name: secrets, secret: {secretName: basalt}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: basalt-sentinel
data:
  basalt.conf: |
    include /secrets/sentinel-auth.conf
    sentinel state-file /data/sentinel.state
    sentinel resolve-hostnames yes
    sentinel announce-hostnames yes
    # Not less: a replica at a dead primary's address can hide the failure for 30 s more, and replicas
    # that have been cut off for ten times this period are not promoted.
    sentinel down-after-milliseconds group 5000
    sentinel failover-timeout group 20000
---
apiVersion: v1
kind: Service
metadata:
  name: basalt-sentinel
  labels: {app: basalt-sentinel}
spec:
  clusterIP: None
  # Pods must find each other before they are ready, and while they terminate.
  publishNotReadyAddresses: true
  selector: {app: basalt-sentinel}
  ports:
    - {name: redis, port: 26379}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: basalt-sentinel
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: basalt-sentinel}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: basalt-sentinel
spec:
  serviceName: basalt-sentinel
  replicas: 3
  # With Parallel, an update would end a pod while another is down.
  podManagementPolicy: OrderedReady
  # Time for the others to notice a restarted pod before an update takes the next one.
  minReadySeconds: 40
  selector:
    matchLabels: {app: basalt-sentinel}
  template:
    metadata:
      labels: {app: basalt-sentinel}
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
            matchLabels: {app: basalt-sentinel}
      containers:
        - name: basalt
          image: basalt:0.6.0
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          args: [
            --sentinel, /config/basalt.conf,
            --sentinel, announce-ip, $(POD).basalt-sentinel.$(NAMESPACE).svc,
            --sentinel, peers,
            "basalt-sentinel-0.basalt-sentinel.$(NAMESPACE).svc,basalt-sentinel-1.basalt-sentinel.$(NAMESPACE).svc,basalt-sentinel-2.basalt-sentinel.$(NAMESPACE).svc",
            # The first primary. Later the state file names it.
            --sentinel, monitor, group, basalt-0.basalt.$(NAMESPACE).svc, "6379", "2"]
          ports:
            - {name: redis, containerPort: 26379}
          startupProbe:
            exec:
              command: [basalt, --healthcheck, alive, -p, "26379", --pass-file, /secrets/sentinel-password]
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 90
          livenessProbe:
            exec:
              command: [basalt, --healthcheck, alive, -p, "26379", --pass-file, /secrets/sentinel-password]
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            exec:
              command: [basalt, --healthcheck, ready, -p, "26379", --pass-file, /secrets/sentinel-password]
            periodSeconds: 2
            timeoutSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /config, readOnly: true}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            - {name: data, mountPath: /data}
      volumes:
        - {name: config, configMap: {name: basalt-sentinel}}
        - {name: secrets, secret: {secretName: basalt}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
