# Generated from packaging/helm by packaging/kubernetes/generate. See docs/guides/kubernetes.md.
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
      enableServiceLinks: false
      securityContext:
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 999
        runAsNonRoot: true
        runAsUser: 999
        seccompProfile:
          type: RuntimeDefault
      # Only the voters count, or the other brokers could even out a node or a zone that has a majority of the votes.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchExpressions:
                    - {key: statefulset.kubernetes.io/pod-name, operator: In, values: ["loggos-0","loggos-1","loggos-2"]}
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchExpressions:
                    - {key: statefulset.kubernetes.io/pod-name, operator: In, values: ["loggos-0","loggos-1","loggos-2"]}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app.kubernetes.io/name: loggos}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app.kubernetes.io/name: loggos}
      containers:
        - name: loggos
          image: "loggos:0.4.0"
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          args:
            - kubernetes
            - serve
            - --pod=$(POD)
            - --domain=$(DOMAIN)
            - --voters=3
            - --
            - "--set=default.replication.factor=3"
            - "--set=min.insync.replicas=2"
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: NODE_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
            - {name: DOMAIN, value: "loggos.$(NAMESPACE).svc"}
            - {name: LOGGOS_RACK, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
            - {name: LOGGOS_HTTP_HOST, value: "loggos,loggos.$(NAMESPACE),$(DOMAIN),$(DOMAIN).cluster.local"}
            - {name: LOGGOS_LOG_FORMAT, value: json}
            # Tools in this pod would log in with the voters' secret, which the other brokers lack.
            - {name: LOGGOS_CLIENT_CONFIG, value: /dev/null}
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
          resources:
            requests:
              cpu: 500m
              memory: 256Mi
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: loggos
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: loggos}
  policyTypes: [Ingress]
  ingress:
    # The peer ports (2888, 3888) and the registry (2181) are for the servers.
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: loggos}
    - ports: [{port: 9092}]
    - ports: [{port: 9644}]
