{{/* The pod of a server, before the values' pod templates. */}}
{{- define "loggos.serverPod" -}}
{{- $name := include "loggos.name" . }}
{{- $external := .Values.external }}
{{- $config := dict }}
{{- $secrets := dict }}
{{- $volumes := include "loggos.volumes" . | fromJsonArray }}
{{- $logDirs := list }}
{{- range $volumes }}
{{- if .hasLogs }}{{ $logDirs = append $logDirs (printf "/%s/broker" .name) }}{{ end }}
{{- end }}
{{- if ge (int .Values.voters) 3 }}
{{- $config = dict "default.replication.factor" 3 "min.insync.replicas" 2 }}
{{- end }}
{{- if $external.type }}
{{- $protocol := ternary "SASL_SSL" "PLAINTEXT" .Values.secure }}
{{- $_ := set $config "listeners" "PLAINTEXT://:9092,EXTERNAL://:9094" }}
{{- $_ := set $config "listener.security.protocol.map" (printf "PLAINTEXT:%s,EXTERNAL:%s" $protocol $protocol) }}
{{- end }}
{{- if or .Values.secure .Values.existingSecret }}
{{- $_ := set $secrets "cluster" (include "loggos.clusterSecret" .) }}
{{- end }}
{{- with .Values.tls.secret }}
{{- $_ := set $secrets "tls" . }}
{{- $_ := set $config "ssl.key.location" "/etc/loggos/tls/tls.key" }}
{{- $_ := set $config "ssl.certificate.location" "/etc/loggos/tls/tls.crt" }}
{{- end }}
{{- with .Values.tls.externalSecret }}
{{- $_ := set $secrets "external-tls" . }}
{{- $_ := set $config "listener.name.external.ssl.key.location" "/etc/loggos/external-tls/tls.key" }}
{{- $_ := set $config "listener.name.external.ssl.certificate.location" "/etc/loggos/external-tls/tls.crt" }}
{{- end }}
{{- with .Values.podAnnotations }}
metadata:
  annotations: {{ toJson . }}
{{- end }}
spec:
  terminationGracePeriodSeconds: 35
  {{- include "loggos.restrictedPod" . | nindent 2 }}
  # Only the voters count, or the other brokers could even out a node or a zone that has a majority of the votes.
  {{- $voters := list }}
  {{- range until (int .Values.voters) }}{{ $voters = append $voters (printf "%s-%d" $name .) }}{{ end }}
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - weight: 100
          podAffinityTerm:
            topologyKey: {{ . }}
            labelSelector:
              matchExpressions:
                - {key: statefulset.kubernetes.io/pod-name, operator: In, values: {{ toJson $voters }}}
        {{- end }}
        - weight: 50
          podAffinityTerm:
            topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {app.kubernetes.io/name: {{ $name }}}
  topologySpreadConstraints:
    - topologyKey: kubernetes.io/hostname
      maxSkew: 1
      whenUnsatisfiable: {{ .Values.spread.nodes }}
      {{- if gt (int .Values.spread.minNodes) 1 }}
      minDomains: {{ .Values.spread.minNodes }}
      {{- end }}
      {{- if gt (int .Values.spread.minNodes) (int .Values.voters) }}
      # More nodes than voters are required, so all brokers count.
      nodeTaintsPolicy: Honor
      labelSelector:
        matchLabels: {app.kubernetes.io/name: {{ $name }}}
      {{- else }}
      # A cordoned node still counts, so that its voter waits instead of settling beside another for good. Tainted nodes
      # count too, which would allow one pod on each node if this selected all brokers.
      nodeTaintsPolicy: Ignore
      labelSelector:
        matchExpressions:
          - {key: statefulset.kubernetes.io/pod-name, operator: In, values: {{ toJson $voters }}}
      {{- end }}
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      whenUnsatisfiable: {{ .Values.spread.zones }}
      nodeTaintsPolicy: Honor
      labelSelector:
        matchLabels: {app.kubernetes.io/name: {{ $name }}}
  containers:
    - {{- include "loggos.container" . | nindent 6 }}
      args:
        - kubernetes
        - serve
        - --pod=$(POD)
        - --domain=$(DOMAIN)
        - --voters={{ .Values.voters }}
        {{- if and $external.type $external.domain }}
        - --external-hosts=$(POD).{{ $external.domain }}
        {{- else if $external.type }}
        - --external-hosts={{ join "," $external.hosts | default "$(NODE_IP)" }}
        {{- end }}
        {{- if eq $external.type "NodePort" }}
        - --first-node-port={{ $external.firstNodePort }}
        {{- end }}
        - --
        {{- if gt (len $logDirs) 1 }}
        - --log-dirs={{ join "," $logDirs }}
        {{- end }}
        {{- if .Values.storage.journalSize }}
        - --journal-dir=/journal
        {{- end }}
        {{- /* Pods that join become voters only up to this number, which is 5 by default. */}}
        {{- if gt (int .Values.voters) 5 }}
        - --grow-to={{ .Values.voters }}
        {{- end }}
        {{- if .Values.secure }}
        - --secure
        {{- end }}
        {{- if $secrets.cluster }}
        - --secret=/etc/loggos/cluster/secret
        {{- end }}
        {{- /* As JSON, a large number has no exponent. */}}
        {{- range $key, $value := mergeOverwrite $config .Values.config }}
        - {{ kindIs "string" $value | ternary $value (toJson $value) | printf "--set=%s=%s" $key | quote }}
        {{- end }}
      env:
        - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: NODE_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        - {name: DOMAIN, value: "{{ $name }}.$(NAMESPACE).svc"}
        - {name: LOGGOS_RACK, valueFrom: {fieldRef: {fieldPath: "metadata.labels['{{ .Values.spread.rackLabel }}']"}}}
        - {name: LOGGOS_HTTP_HOST, value: "{{ $name }},{{ $name }}.$(NAMESPACE),$(DOMAIN),$(DOMAIN).cluster.local"}
        - {name: LOGGOS_LOG_FORMAT, value: json}
        {{- if not $secrets.cluster }}
        # Tools in this pod would log in with the voters' secret, which the other brokers lack.
        - {name: LOGGOS_CLIENT_CONFIG, value: /dev/null}
        {{- end }}
        {{- with .Values.tiering.url }}
        - {name: LOGGOS_TIER, value: {{ quote . }}}
        {{- end }}
        {{- range .Values.env }}
        - {{ toJson . }}
        {{- end }}
      {{- with .Values.tiering.credentialsSecret }}
      envFrom:
        - secretRef: {name: {{ quote . }}}
      {{- end }}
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
      resources: {{- toYaml .Values.resources | nindent 8 }}
      volumeMounts:
        {{- range $volumes }}
        - {name: {{ .name }}, mountPath: /{{ .name }}}
        {{- end }}
        {{- range $volume, $_ := $secrets }}
        - {name: {{ $volume }}, mountPath: /etc/loggos/{{ $volume }}, readOnly: true}
        {{- end }}
  {{- with $secrets }}
  volumes:
    {{- range $volume, $secret := . }}
    - {name: {{ $volume }}, secret: {secretName: {{ quote $secret }}}}
    {{- end }}
  {{- end }}
{{- end }}
