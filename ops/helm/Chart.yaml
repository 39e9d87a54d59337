apiVersion: v2
name: smartswitch
description: A peer-to-peer pull-through cache on each machine, for images, models, packages and S3.
type: application
version: 0.4.0
appVersion: 0.4.0
# `internalTrafficPolicy` is stable from 1.26 on.
kubeVersion: ">=1.26.0-0"
keywords: [cache, containerd, mirror, p2p, registry]
