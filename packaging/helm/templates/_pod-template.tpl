{{/*
A finished pod template. Takes the root, the component, the chart's pod as YAML, and the component's values.
*/}}
{{- define "loggos.podTemplate" -}}
{{- $root := index . 0 }}
{{- $component := index . 1 }}
{{- $pod := index . 2 | fromYaml }}
{{- $values := index . 3 | default dict }}
{{- with $pod.Error }}{{ fail (printf "the values give no valid %s pod: %s" $component .) }}{{ end }}

{{- $labels := include "loggos.podLabels" (list $root $component) }}
{{- include "loggos.merge" (list $pod (dict "metadata" (dict "labels" (fromYaml $labels)))) }}
{{- range list $root.Values.podTemplate $values.podTemplate }}
  {{- /* A copy, since the pod takes over parts of it, and the next merge may change those. */}}
  {{- include "loggos.merge" (list $pod (. | default dict | toJson | fromJson)) }}
{{- end }}

{{- $selector := "app.kubernetes.io/name" }}
{{- if ne (dig "metadata" "labels" $selector "" $pod) (get (fromYaml $labels) $selector) }}
  {{- fail (printf "podTemplate: the label %s selects the pods, and can't change" $selector) }}
{{- end }}
{{- $containers := dig "spec" "containers" list $pod }}
{{- include "loggos.checkContainers" $containers }}

{{- /* A Job ends only when all its containers have. Kubernetes stops a sidecar that is declared in this way. */}}
{{- if eq $component "hook" }}
  {{- range rest $containers }}
    {{- $sidecar := set . "restartPolicy" "Always" }}
    {{- $_ := append ($pod.spec.initContainers | default list) $sidecar | set $pod.spec "initContainers" }}
  {{- end }}
  {{- $_ := set $pod.spec "containers" (list (first $containers)) }}
{{- end }}
{{- toYaml $pod }}
{{- end }}

{{- define "loggos.checkContainers" -}}
{{- if ne (first . | default dict | dig "name" "") "loggos" }}
  {{- fail "podTemplate: the container loggos can't be removed" }}
{{- end }}
{{- range . }}
  {{- if not .image }}
    {{- fail (printf "podTemplate: the container %s has no image; the chart's own is named loggos" .name) }}
  {{- end }}
{{- end }}
{{- /* The servers' --set would silently replace this variable. */}}
{{- range (first .).env }}
  {{- if eq .name "LOGGOS_SET" }}{{ fail "env: put the pairs of LOGGOS_SET into config" }}{{ end }}
{{- end }}
{{- end }}

{{/* Takes an object and a patch, and changes the object as `kubectl patch` would. */}}
{{- define "loggos.merge" -}}
{{- $object := index . 0 }}
{{- $mergeKeys := dict
  "containers" "name" "initContainers" "name" "volumes" "name" "env" "name" "imagePullSecrets" "name"
  "schedulingGates" "name" "resourceClaims" "name" "volumeMounts" "mountPath" "volumeDevices" "devicePath"
  "ports" "containerPort" "hostAliases" "ip" "topologySpreadConstraints" "topologyKey" }}
{{- range $field, $value := index . 1 }}
  {{- if hasPrefix "$" $field }}
    {{- fail (printf "podTemplate: the only directive is `$patch: delete` in an item of a list, not %s: %v" $field $value) }}
  {{- else if kindIs "invalid" $value }}
    {{- $_ := unset $object $field }}
  {{- else if kindIs "map" $value }}
    {{- if not (kindIs "map" (get $object $field)) }}{{ $_ := set $object $field dict }}{{ end }}
    {{- include "loggos.merge" (list (get $object $field) $value) }}
  {{- else if and (kindIs "slice" $value) (hasKey $mergeKeys $field) }}
    {{- range $value }}
      {{- include "loggos.mergeItem" (list $object $field (get $mergeKeys $field) .) }}
    {{- end }}
  {{- else }}
    {{- $_ := set $object $field $value }}
  {{- end }}
{{- end }}
{{- end }}

{{/*
Takes an object, the field of one of its lists, the key that identifies an item there, and the patch of one item.
Items keep their order, because a variable can refer only to earlier ones.
*/}}
{{- define "loggos.mergeItem" -}}
{{- $object := index . 0 }}
{{- $field := index . 1 }}
{{- $key := index . 2 }}
{{- $patch := index . 3 }}
{{- if not (and (kindIs "map" $patch) (get $patch $key)) }}
  {{- fail (printf "podTemplate: each item of %s needs %s" $field $key) }}
{{- end }}

{{- $items := get $object $field | default list }}
{{- $item := dict }}
{{- range $items }}
  {{- if eq (toString (get . $key)) (toString (get $patch $key)) }}{{ $item = . }}{{ end }}
{{- end }}

{{- if eq (toString (get $patch "$patch")) "delete" }}
  {{- $_ := set $object $field (without $items $item) }}
{{- else if not $item }}
  {{- $_ := set $object $field (append $items $patch) }}
{{- else }}
  {{- /* A variable or a volume has only one source. */}}
  {{- if has $field (list "env" "volumes") }}
    {{- range keys $item }}{{ $_ := unset $item . }}{{ end }}
  {{- end }}
  {{- include "loggos.merge" (list $item $patch) }}
{{- end }}
{{- end }}
