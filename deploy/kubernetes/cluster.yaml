# A cluster of three primaries with a replica each.
# Rendered from the Helm chart by deploy/helm/render.sh.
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
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: basalt-cluster
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: basalt-cluster}
---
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
    # A full node refuses writes. For a cache, add: maxmemory-policy allkeys-adaptive
    maxmemory 75%
    cluster-enabled yes
    cluster-node-timeout 5000
    cluster-preferred-endpoint-type hostname
    cluster-failover-on-sigterm yes
---
# Gives each pod its host name.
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
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: basalt-cluster
  labels: {app: basalt-cluster, app.kubernetes.io/name: basalt, app.kubernetes.io/component: cluster}
spec:
  serviceName: basalt-cluster
  # The number is also in the readiness probe and in the list of nodes. Scaling changes neither.
  replicas: 6
  # With Parallel, an update would end a pod while another is down.
  podManagementPolicy: OrderedReady
  # Time for the others to notice a restarted pod before an update takes the next one.
  minReadySeconds: 40
  selector:
    matchLabels: {app: basalt-cluster}
  template:
    metadata:
      labels: {app: basalt-cluster}
      annotations:
        # A change of this value restarts the pods.
        checksum/config: "04103150bdc0"
    spec:
      # On SIGTERM a primary hands over to a replica, so no preStop hook is needed.
      terminationGracePeriodSeconds: 120
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 10001
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: basalt-cluster}
      containers:
        - name: basalt
          image: "basalt:0.6.0"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          env:
            # For the probes. Unlike a mounted file, it keeps the password with which the node has started.
            - {name: REDISCLI_AUTH, valueFrom: {secretKeyRef: {name: "basalt", key: node-password}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: MACHINE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          args:
            - /config/basalt.conf
            - --cluster-announce-hostname
            - $(POD).basalt-cluster.$(NAMESPACE).svc
            # Lets the Job put a primary and its replicas on different machines.
            - --availability-zone
            - $(MACHINE)
          ports:
            - {name: redis, containerPort: 6379}
            - {name: metrics, containerPort: 9121}
          startupProbe:
            exec:
              command: [basalt, --healthcheck, alive]
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 90
          livenessProbe:
            exec:
              command: [basalt, --healthcheck, alive]
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            exec:
              # Also passes while other pods are missing, because Kubernetes would not create them otherwise.
              command: [basalt, --healthcheck, ready, --service, basalt-cluster, --pods, "6"]
            periodSeconds: 2
            timeoutSeconds: 5
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: "1"
              memory: 2Gi
          volumeMounts:
            - {name: config, mountPath: /config, readOnly: true}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            - {name: data, mountPath: /data}
      volumes:
        - {name: config, configMap: {name: basalt-cluster}}
        - {name: secrets, secret: {secretName: "basalt"}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}
---
# Assigns slots and replicas, or finishes that. It does not change a formed cluster.
apiVersion: batch/v1
kind: Job
metadata:
  name: basalt-cluster-create-a7aa6
spec:
  # Each attempt waits for five minutes, and the pods start one after the other.
  backoffLimit: 20
  template:
    spec:
      restartPolicy: OnFailure
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 10001
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: create
          image: "basalt:0.6.0"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          env:
            - {name: REDISCLI_AUTH, valueFrom: {secretKeyRef: {name: "basalt", key: node-password}}}
          args:
            - create-cluster
            - --replicas
            - "1"
            - basalt-cluster-0.basalt-cluster
            - basalt-cluster-1.basalt-cluster
            - basalt-cluster-2.basalt-cluster
            - basalt-cluster-3.basalt-cluster
            - basalt-cluster-4.basalt-cluster
            - basalt-cluster-5.basalt-cluster
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {memory: 64Mi}
