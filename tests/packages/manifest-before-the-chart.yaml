# A cluster of three servers, in any namespace. Clients use loggos.NAMESPACE.svc:9092.
# Push the Dockerfile's image to your registry and name it below. See docs/guides/install.md.
apiVersion: v1
kind: Service
metadata:
  name: loggos
  labels: {app.kubernetes.io/name: loggos}
spec:
  clusterIP: None
  # No server is ready before it has found the others, and one that is not ready may still serve clients.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: loggos}
  ports:
    - {name: kafka, port: 9092}
    - {name: zookeeper, port: 2181}
    - {name: peer, port: 2888}
    - {name: bulk, port: 3888}
    - {name: http, port: 9644}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: loggos
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: loggos}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: loggos
spec:
  serviceName: loggos
  replicas: 3
  podManagementPolicy: Parallel
  # Time for clients to find a restarted broker before the next one is stopped.
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: loggos}
  template:
    metadata:
      labels: {app.kubernetes.io/name: loggos}
    spec:
      terminationGracePeriodSeconds: 35
      automountServiceAccountToken: false
      # Service links would add LOGGOS_* variables.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: loggos}
      containers:
        - name: loggos
          image: loggos:0.2.0
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: DOMAIN, value: "loggos.$(NAMESPACE).svc"}
            - {name: LOGGOS_SERVERS, value: "loggos-0.$(DOMAIN):2888,loggos-1.$(DOMAIN):2888,loggos-2.$(DOMAIN):2888"}
            - {name: LOGGOS_ADVERTISE, value: "$(POD).$(DOMAIN):9092"}
            - {name: LOGGOS_HTTP_HOST, value: "loggos,$(DOMAIN)"}
            - {name: LOGGOS_SET, value: "default.replication.factor=3;min.insync.replicas=2"}
            - {name: LOGGOS_LOG_FORMAT, value: json}
            # TLS, logins and ACLs from the first start on:
            # - {name: LOGGOS_SECURE, value: "true"}
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: http, containerPort: 9644}
          # Updates and evictions go on only when this server's replicas are in sync.
          readinessProbe:
            httpGet: {path: /readyz/in-sync, port: http}
            periodSeconds: 2
          # /healthz also responds during recovery, without a quorum and on a sick disk, when a restart would not help.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          # No limits: a throttled server loses its leases, and spare memory serves as page cache.
          resources:
            requests: {cpu: 500m, memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
