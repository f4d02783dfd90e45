# Generated from packaging/helm by packaging/kubernetes/generate. See docs/guides/kubernetes.md.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: loggos
  labels:
    app.kubernetes.io/name: loggos
    app.kubernetes.io/instance: "loggos"
    app.kubernetes.io/component: server
    app.kubernetes.io/part-of: loggos
    app.kubernetes.io/version: "0.10.0"
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: loggos}
---
apiVersion: v1
kind: Service
metadata:
  name: loggos
  labels:
    app.kubernetes.io/name: loggos
    app.kubernetes.io/instance: "loggos"
    app.kubernetes.io/component: server
    app.kubernetes.io/part-of: loggos
    app.kubernetes.io/version: "0.10.0"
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
  labels:
    app.kubernetes.io/name: loggos
    app.kubernetes.io/instance: "loggos"
    app.kubernetes.io/component: server
    app.kubernetes.io/part-of: loggos
    app.kubernetes.io/version: "0.10.0"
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
      labels:
        app.kubernetes.io/component: server
        app.kubernetes.io/instance: loggos
        app.kubernetes.io/name: loggos
        app.kubernetes.io/part-of: loggos
        app.kubernetes.io/version: 0.10.0
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchExpressions:
                - key: statefulset.kubernetes.io/pod-name
                  operator: In
                  values:
                  - loggos-0
                  - loggos-1
                  - loggos-2
              topologyKey: kubernetes.io/hostname
            weight: 100
          - podAffinityTerm:
              labelSelector:
                matchExpressions:
                - key: statefulset.kubernetes.io/pod-name
                  operator: In
                  values:
                  - loggos-0
                  - loggos-1
                  - loggos-2
              topologyKey: topology.kubernetes.io/zone
            weight: 100
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: loggos
              topologyKey: kubernetes.io/hostname
            weight: 50
      automountServiceAccountToken: false
      containers:
      - args:
        - kubernetes
        - serve
        - --pod=$(POD)
        - --domain=$(DOMAIN)
        - --voters=3
        - --
        - --set=default.replication.factor=3
        - --set=min.insync.replicas=2
        env:
        - name: POD
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: NODE_IP
          valueFrom:
            fieldRef:
              fieldPath: status.hostIP
        - name: DOMAIN
          value: loggos.$(NAMESPACE).svc
        - name: LOGGOS_RACK
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['topology.kubernetes.io/zone']
        - name: LOGGOS_HTTP_HOST
          value: loggos,loggos.$(NAMESPACE),$(DOMAIN),$(DOMAIN).cluster.local
        - name: LOGGOS_LOG_FORMAT
          value: json
        - name: LOGGOS_CLIENT_CONFIG
          value: /dev/null
        image: loggos:0.10.0
        livenessProbe:
          failureThreshold: 6
          httpGet:
            path: /healthz
            port: http
          timeoutSeconds: 5
        name: loggos
        ports:
        - containerPort: 9092
          name: kafka
        - containerPort: 9644
          name: http
        readinessProbe:
          httpGet:
            path: /readyz/in-sync
            port: http
          periodSeconds: 2
        resources:
          requests:
            cpu: 500m
            memory: 256Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /data
          name: data
      enableServiceLinks: false
      securityContext:
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 999
        runAsNonRoot: true
        runAsUser: 999
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 35
      topologySpreadConstraints:
      - labelSelector:
          matchExpressions:
          - key: statefulset.kubernetes.io/pod-name
            operator: In
            values:
            - loggos-0
            - loggos-1
            - loggos-2
        maxSkew: 1
        nodeTaintsPolicy: Ignore
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: DoNotSchedule
      - labelSelector:
          matchLabels:
            app.kubernetes.io/name: loggos
        maxSkew: 1
        nodeTaintsPolicy: Honor
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
  # Kubernetes allows no change here, not even a label.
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
  labels:
    app.kubernetes.io/name: loggos
    app.kubernetes.io/instance: "loggos"
    app.kubernetes.io/component: server
    app.kubernetes.io/part-of: loggos
    app.kubernetes.io/version: "0.10.0"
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
