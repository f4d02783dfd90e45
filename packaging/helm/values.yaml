# docs/guides/kubernetes.md has examples.

image:
  repository: loggos
  # Empty means the chart's appVersion.
  tag: ""
  pullSecrets: []

# The number of brokers. Lowering it drains the last pods first.
replicas: 3
# The first pods also run the coordinator. An upgrade can raise their number, but not lower it.
voters: 3

storage:
  size: 20Gi
  className: ""
  # Each server's volumes for logs, all of that size and class. The first also has the data directory.
  logVolumes: 1
  # A further volume for the journals. Empty keeps each beside its logs.
  journalSize: ""
  # Empty means className.
  journalClassName: ""

# No limits: a throttled server loses its leases, and spare memory serves as page cache.
resources:
  requests: {cpu: 500m, memory: 256Mi}

# Kafka's broker configs. With three or more voters, topics get three replicas, of which two must be in sync.
config: {}
# Further variables of the servers, as in a container.
env: []
podAnnotations: {}
priorityClassName: ""
serviceAccountName: ""
nodeSelector: {}
tolerations: []
# Set the ids to null where the platform chooses them.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

# Merged into all pods, those of the hooks and agents too, as by `kubectl patch`. The chart's container is named loggos.
podTemplate: {}
servers:
  # Merged into the servers' pods, after podTemplate.
  podTemplate: {}

# What happens to a pod that would make the spread uneven: DoNotSchedule or ScheduleAnyway.
spread:
  # DoNotSchedule keeps the voters apart while any node, even a cordoned or tainted one, has none.
  nodes: DoNotSchedule
  # DoNotSchedule needs a zone label on the nodes.
  zones: ScheduleAnyway
  # With fewer nodes than this, voters wait for an autoscaler instead of sharing one. Above `voters`, all pods do.
  minNodes: 1
  # The pod's label that becomes the broker's rack. Kubernetes copies it from the node.
  rackLabel: topology.kubernetes.io/zone

# TLS, logins and ACLs on every port.
secure: false
# A Secret with the cluster secret under the key `secret`. Empty generates one, with `secure`.
existingSecret: ""
# Creates the Secrets that are missing. Turn it off under Argo CD or `helm template`, which can't see those that exist.
generateSecrets: true
tls:
  # A Secret with tls.crt, tls.key and ca.crt, for the Kafka and HTTP ports. Empty uses the cluster's own authority.
  secret: ""
  # A Secret with tls.crt and tls.key, for the external listener alone.
  externalSecret: ""

external:
  # NodePort or LoadBalancer: a Service for each broker.
  type: ""
  # Brokers advertise POD.DOMAIN, or else their entry of `hosts`, or else with NodePort their node's address.
  domain: ""
  hosts: []
  # Pod N has this port plus N.
  firstNodePort: 31090
  annotations: {}
  loadBalancerSourceRanges: []
  # Allows external access without `secure`.
  allowPlaintext: false

# The lists hold peers, as under `from` in a NetworkPolicy.
networkPolicy:
  enabled: true
  # Who may reach the registry (2181) besides the servers.
  registryFrom: []
  # Who may reach the HTTP port (9644) besides the servers. Empty means everybody.
  httpFrom: []

tiering:
  # s3://BUCKET/PREFIX, gs://… or az://…
  url: ""
  # A Secret whose keys become variables, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""

monitoring:
  # For the Prometheus operator; also of the agents. With `secure` it logs in as the user `metrics`.
  podMonitor: false
  labels: {}

# Ships each node's container logs. It runs as root and mounts host directories. With `secure` it is the user `agent`.
agent:
  enabled: false
  topic: logs
  paths: [/var/log/containers/*.log]
  # The text of an agent's config file. If it has [[files]], those replace `paths`. A change restarts the agents.
  config: ""
  tolerations: []
  resources:
    requests: {cpu: 50m, memory: 32Mi}
  # Merged into the agents' pods, after podTemplate.
  podTemplate: {}

# NAME: {partitions, replicationFactor, config}
topics: {}
# NAME: {existingSecret}
users: {}
# - {user, operations, resource, name, permission}
acls: []

hooks:
  # How long a hook waits for brokers, and for a drain. Keep it below Helm's --timeout.
  timeoutSeconds: 240
  resources:
    requests: {cpu: 50m, memory: 32Mi}
  # Merged into the hooks' pods, after podTemplate.
  podTemplate: {}
