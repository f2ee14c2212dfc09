#!/usr/bin/env bash
# Installs the chart on a real API server, and upgrades to it from each release in tests/defaults, under the `restricted` Pod Security
# level. The servers have a network namespace of their own. There is no kubelet, so no pod runs.
set -euo pipefail
[ "${1-}" = --isolated ] || exec unshare --net "$0" --isolated
cd "$(dirname "$0")/../../.."

chart=tools/packaging/helm/rekindle
tests=tools/packaging/helm/tests
work=$(mktemp -d)
servers=()
cleanup() {
    [ $? = 0 ] || tail -n 5 "$work"/*.log >&2 || true
    { kill -KILL "${servers[@]}" && wait; } 2> /dev/null || true
    rm -rf "$work"
}
trap cleanup EXIT
export KUBECONFIG=$work/config KUBECACHEDIR=$work/cache
fail() { echo "error: $*" >&2; exit 1; }
helm() { command "${HELM:-helm}" "$@"; }

start_servers() {
    local token deadline=$((SECONDS + 300))
    ip link set lo up
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" > "$work/tokens"
    openssl genrsa -out "$work/accounts.key" 2048
    etcd --data-dir "$work/etcd" &> "$work/etcd.log" &
    servers+=($!)
    kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir "$work" --token-auth-file "$work/tokens" \
        --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --endpoint-reconciler-type none --service-cluster-ip-range 10.0.0.0/24 \
        --service-account-issuer https://localhost --service-account-key-file "$work/accounts.key" \
        --service-account-signing-key-file "$work/accounts.key" &> "$work/api.log" &
    servers+=($!)
    kubectl config set-cluster local --server https://127.0.0.1:6443 --certificate-authority "$work/apiserver.crt"
    kubectl config set-credentials admin --token "$token"
    kubectl config set-context local --cluster local --user admin
    kubectl config use-context local
    until kubectl get --raw /readyz &> "$work/ready.log"; do
        { kill -0 $! && [ $SECONDS -lt $deadline ]; } || fail "the API server did not start"
        sleep 2
    done
} > /dev/null

enter_namespace() {
    kubectl create namespace "$1"
    kubectl label namespace "$1" pod-security.kubernetes.io/enforce=restricted
    kubectl config set-context --current --namespace "$1"
    kubectl create serviceaccount default
} > /dev/null

# Pod Security is enforced on pods, not on their templates. This submits the pod that each workload's controller would create.
admit_pods() {
    kubectl get statefulsets,deployments --output json | python3 -c '
import json, sys
for workload in json.load(sys.stdin)["items"]:
    pod = workload["spec"]["template"]
    pod["metadata"]["name"] = workload["metadata"]["name"]
    for claim in workload["spec"].get("volumeClaimTemplates", []):
        name = claim["metadata"]["name"]
        pod["spec"]["volumes"].append({"name": name, "persistentVolumeClaim": {"claimName": name}})
    print(json.dumps({"apiVersion": "v1", "kind": "Pod", **pod}))
' | kubectl create --dry-run=server --filename -
}

install() { helm install rekindle "$@" --set image.repository=registry.example.org/rekindle > /dev/null; }
upgrade() { helm upgrade rekindle "$chart" "$@" > /dev/null; }
secret() { kubectl get secret rekindle --output 'jsonpath={.data}'; }
# Usage: refused TEXT COMMAND...
refused() {
    local output
    if output=$("${@:2}" 2>&1) || [[ $output != *"$1"* ]]; then fail "\`${*:2}\` was not refused with \"$1\": $output"; fi
}
worker=(--set "workers.shop.app=shop.flows:app,workers.shop.tokenSecret=shop-token,workers.shop.replicas=3"
    --set-string "workers.shop.image.repository=registry.example.org/shop,workers.shop.image.tag=2026.12.1")

start_servers
echo "== $(kube-apiserver --version), Helm $(helm version --short)"

echo "== installation"
enter_namespace defaults
install "$chart" "${worker[@]}"
admit_pods
refused "nodes.join=true" upgrade --reuse-values --set nodes.replicas=5
upgrade --reuse-values --set nodes.join=true,nodes.replicas=5,workers.shop.securityContext.allowPrivilegeEscalation=true
refused "violates PodSecurity" admit_pods

echo "== installation with options"
enter_namespace options
install "$chart" --values "$tests/options.yaml"
admit_pods

for defaults in "$tests"/defaults/*.yaml; do
    release=$(basename "$defaults" .yaml)
    git archive --prefix "$release/" "$release:$chart" | tar -x -C "$work"
    enter_namespace "from-$release"
    install "$work/$release" "${worker[@]}"
    before=$(secret)
    for flag in --reuse-values --reset-then-reuse-values; do
        echo "== upgrade from $release with $flag, and rollback"
        upgrade "$flag" "${worker[@]}"
        admit_pods
        [ "$(secret)" = "$before" ] || fail "the upgrade replaced the cluster's secret"
        helm rollback rekindle 1 > /dev/null
    done
done
echo "== passed"
