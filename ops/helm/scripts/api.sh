#!/usr/bin/env bash
# Calls the Kubernetes API with the pod's service account: api PATH [OPTION OF CURL]...
api() {
  local account=/var/run/secrets/kubernetes.io/serviceaccount host=${KUBERNETES_SERVICE_HOST:?}
  [[ $host != *:* ]] || host=[$host]
  # The machine's users could read the token in an argument.
  echo "Authorization: Bearer $(<$account/token)" |
    curl -fsS --connect-timeout 3 --max-time 20 --cacert $account/ca.crt --header @- "https://$host:${KUBERNETES_SERVICE_PORT:?}$1" "${@:2}"
}

# Succeeds if the cache at ADMIN serves, and is registered in the directory. Only root and the cache's user may list its names.
has_joined() {
  local get=(curl -fs --max-time 3) id
  "${get[@]}" "${ADMIN:?}/healthz/content" >/dev/null &&
    id=$("${get[@]}" "$ADMIN/api/status" | jq -r .directory.node) &&
    [[ $("${get[@]}" "$ADMIN/api/directory/ls?prefix=/node/$id" | jq 'any(.kind == "node")') == true ]]
}
