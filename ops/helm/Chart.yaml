apiVersion: v2
name: smartswitch
description: Serves data by name from the nearest copy, as a rack's cache or DPDK switch. The chart runs the cache for images, models, packages and S3 on each machine.
type: application
version: 0.9.0
appVersion: 0.9.0
# `internalTrafficPolicy` is stable from 1.26 on.
kubeVersion: ">=1.26.0-0"
keywords: [cache, containerd, mirror, p2p, registry]
