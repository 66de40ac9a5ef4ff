# A group of three members that elect their primary themselves. group.yaml has Sentinel processes instead.
# Rendered from the Helm chart by deploy/helm/render.sh.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: basalt-group
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: basalt-group}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: basalt-group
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
    # A group in which two members crash at once stops until GROUP RECOVER FORCE. To avoid that, let every write
    # wait for the volumes with: appendfsync always
    group-primary-port 7379
    group-sentinel-port 26379
    group-replicate-acl yes
---
# Gives each pod its host name.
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
# For any client: every ready pod leads its connections to the primary.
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
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: basalt-group
  labels: {app: basalt-group, app.kubernetes.io/name: basalt, app.kubernetes.io/component: group}
spec:
  serviceName: basalt-group
  # The number is also in the readiness probe and in the list of nodes. Scaling changes neither.
  replicas: 3
  # With Parallel, an update would end a pod while another is down.
  podManagementPolicy: OrderedReady
  # Time for the others to notice a restarted pod before an update takes the next one.
  minReadySeconds: 40
  selector:
    matchLabels: {app: basalt-group}
  template:
    metadata:
      labels: {app: basalt-group}
      annotations:
        # A change of this value restarts the pods.
        checksum/config: "15b573807d92"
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
            matchLabels: {app: basalt-group}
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
              command: [basalt, --healthcheck, ready, --service, basalt-group, --pods, "3"]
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
        - {name: config, configMap: {name: basalt-group}}
        - {name: secrets, secret: {secretName: "basalt"}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}
