# An example of each value. The tests render it, and check the resulting configurations.
image: registry.example:5000/infra/smartswitch:0.8.0-1a2b3c4d-0123456789ab
imagePullPolicy: Always
imagePullSecrets: [{name: registry-login}]
publicRegistries: [docker.io, ghcr.io, registry.k8s.io]
honorMaxAge: true
registries: ["registry.example:5000", "*.azurecr.io", ghcr.io]
origins:
  hub: {url: "https://huggingface.co/", kind: huggingface, honor_max_age: true}
  pypi: {url: "https://pypi.org/", kind: pypi, honor_max_age: true}
  wheels: {url: "https://wheels.example/", kind: pypi, links: ["https://files.example"], port: 9342, grace_s: 604800}
  s3: {url: "https://s3.eu-west-1.amazonaws.com/", kind: s3, pool_disks: row, disk_share_percent: 50}
  minio:
    url: https://minio.example:9000/
    kind: s3
    port: 9343
    node_names: [smartswitch.smartswitch.svc]
    honor_max_age: true
    remember_s: 60
    immutable_paths: [/bucket/sets/*]
    permission_folders: [/bucket/sets/*/]
  harbor: {url: "https://robot:${PASSWORD}@harbor.example/", kind: registry, bandwidth: 100MB}
originCAs: |
  -----BEGIN CERTIFICATE-----
  ...
  -----END CERTIFICATE-----
clients: [10.244.0.0/16, "fd00:10:244::/56"]
adminClients: [10.244.1.0/24]
ipv6: true
ports: {http: 19340, admin: 19311, fabric: 16364}
existingSecret: our-ca
logLevel: debug
alwaysRenderHooks: true
priorityQuota: false
containerd: {enabled: true, configPath: /etc/cri/hosts}
cache:
  parentDir: /mnt/nvme
  capacity: 200GiB
  keepFreePercent: 5
  drainSeconds: 600
  maxUnavailable: 2
  resources: {limits: {memory: 4Gi}}
  waitForZone: true
  dnsPolicy: ClusterFirstWithHostNet
  env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: harbor, key: password}}}]
  podAnnotations: {team: platform}
  priorityClassName: ""
  nodeSelector: {pool: gpu}
  affinity:
    nodeAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        nodeSelectorTerms: [{matchExpressions: [{key: virtual, operator: DoesNotExist}]}]
  tolerations: [{key: gpu, operator: Exists}]
directory:
  forgetAfterSeconds: 2592000
  nodeSelector: {pool: system}
  tolerations: [{key: system, operator: Exists}]
startupTaint: {enabled: true, key: example.com/cache, timeoutSeconds: 60}
serviceMonitor: {enabled: true, interval: 1m, labels: {release: prometheus}}
cleanup: {timeoutSeconds: 240}
test: {image: "harbor.example/library/busybox:1"}
