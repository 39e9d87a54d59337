# docs/kubernetes.md explains the chart. ci/all-values.yaml has an example of each value.

# Required. The image from `make image`, with its registry and its tag or digest.
# Use the tag in smartswitch-image.tag, which differs for each build. If you reuse a tag, the machines keep running the old image.
image: ""
imagePullPolicy: IfNotPresent
# Each entry is {name: SECRET}.
imagePullSecrets: []

# Public registries to mirror. Their private images are still authorized for each request.
# In both lists, `*` stands for any text. Prefer hosts: with a pattern, containerd sends the pulls of all registries to the cache first.
publicRegistries:
  - docker.io
  - ghcr.io
  - quay.io
  - gcr.io
  - us.gcr.io
  - eu.gcr.io
  - asia.gcr.io
  - k8s.gcr.io
  - mirror.gcr.io
  - us-docker.pkg.dev
  - europe-docker.pkg.dev
  - asia-docker.pkg.dev
  - registry.k8s.io
  - registry.gitlab.com
  - mcr.microsoft.com
  - public.ecr.aws
  - nvcr.io
# Whether the `publicRegistries` get `honor_max_age`. A public layer then costs no request, but its withdrawal takes effect late.
honorMaxAge: false
# Further registries, such as private ones. They authorize each request, with the pod's own imagePullSecrets.
# The registry of `image` is mirrored only if it is here or in `origins`.
registries: []
# Model hubs, package indexes, S3 and other HTTP servers, by name. Each has the keys of [[origin]] in docs/configuration.md.
# `port` replaces `listen`. Strings may have variables from `cache.env`, such as ${PASSWORD}, unless they are a choice such as `kind`.
# For example: {pypi: {url: "https://pypi.org/", kind: pypi}}
origins: {}
# CA certificates of registries and origins, as PEM text. They add to the public CAs.
originCAs: ""

# Networks that may read through a cache, besides its own machine. They must include the pods' addresses.
clients: [10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16, 100.64.0.0/10, "fc00::/7"]
# Networks that may read the admin page and the metrics. If this is empty and there is a ServiceMonitor, `clients` may.
adminClients: []
# Whether the HTTP and admin ports listen on IPv6 too. Set it if the cluster's primary addresses are IPv6.
ipv6: false
# These ports must be free on each machine. `fabric` must be open between all machines and the directory pod, for UDP and TCP.
ports:
  http: 9340
  admin: 9311
  fabric: 6364

# A Secret with the CA that signs the pods' certificates, in tls.crt and tls.key. By default the chart makes one.
# Set this with `helm template` or Argo CD, which would make a new CA each time.
existingSecret: ""
logLevel: info
tracing:
  # An OpenTelemetry collector that takes OTLP over HTTP, such as http://collector.monitoring:4318. Without it, nothing is traced.
  otlp: ""
  # The share of requests that are traced, from 0 to 1.
  sample: 0.001
# The hooks of `helm test` and `helm uninstall` are rendered only if Helm sees a cluster, because `kubectl apply` would run them at once.
# Set this for Argo CD, which renders without a cluster, and runs hooks at the right time.
alwaysRenderHooks: false
# Whether the chart adds a ResourceQuota without limits for the system's priority classes. GKE refuses the pods without one.
priorityQuota: true

containerd:
  # Whether the chart makes the cache a mirror of containerd.
  enabled: true
  # The value of `config_path` in containerd's configuration, or its first folder.
  configPath: /etc/containerd/certs.d

cache:
  # The cache is the folder smartswitch-NAMESPACE-RELEASE in this folder of each machine.
  parentDir: /var/lib
  # A size of at least 1GiB, or a share of the filesystem. It is allocated at the start.
  # As in a node's file, 200G is 200GiB, and 200GB is a power of 1000.
  capacity: 20%
  # The cache takes less if it would leave less than this free. By default, the kubelet evicts pods below 15 %.
  keepFreePercent: 20
  # How long downloads may go on in a pod that stops.
  drainSeconds: 60
  # How many caches an upgrade restarts at once.
  maxUnavailable: 10%
  # The memory cache and the buffers follow the memory limit, which should be at least 256Mi.
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 512Mi}
  # Whether a cache starts only once its machine has the label topology.kubernetes.io/zone. Set it in a cloud, which labels new machines late.
  # A cache that starts earlier is in the zone `default`.
  waitForZone: false
  # The cache resolves names as containerd does. An origin that is a Service needs ClusterFirstWithHostNet.
  dnsPolicy: Default
  # Environment variables in the format of a pod, such as https_proxy, or passwords from Secrets.
  env: []
  podAnnotations: {}
  priorityClassName: system-node-critical
  nodeSelector: {kubernetes.io/os: linux}
  affinity: {}
  tolerations: [{operator: Exists}]

directory:
  # How long a machine may be down until the directory forgets it. If it returns later, it publishes its cache again.
  # Choose a time that is longer than a restart. 0: never.
  forgetAfterSeconds: 300
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 1Gi}
  podAnnotations: {}
  priorityClassName: system-cluster-critical
  nodeSelector: {kubernetes.io/os: linux}
  affinity: {}
  tolerations: []

# Removes a taint from each new machine when its cache has joined the others, or after the timeout. Your node pools must set the taint.
startupTaint:
  enabled: false
  # The cluster autoscaler knows startup taints by this prefix. With this key, smartswitch/not-ready is removed too.
  key: startup-taint.cluster-autoscaler.kubernetes.io/smartswitch
  timeoutSeconds: 120

# A ServiceMonitor for the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

cleanup:
  # How long `helm uninstall` waits for machines that do not answer.
  timeoutSeconds: 120

test:
  # The image that `helm test` pulls from a mirrored registry. It must have the program `true`.
  # Default: `image` if its registry is mirrored, or else busybox from registry.k8s.io.
  image: ""
