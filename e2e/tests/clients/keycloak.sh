#!/usr/bin/env bash
# Logs in with Keycloak's tokens, before and after a change of its signing key. keycloak.rs runs it on a lab's host.
# usage: keycloak.sh KEYCLOAK_DIRECTORY HOST_ADDRESS AUTHENTICATION_CONFIG
set -euo pipefail
url="https://$2:8443"

# usage: within SECONDS COMMAND...
within() {
    local deadline=$((SECONDS + $1))
    until "${@:2}" > last.out 2>&1; do
        ((SECONDS < deadline)) || { echo "not within $1 s: $2"; tail -n 30 last.out keycloak.log; exit 1; }
        sleep 2
    done
}
call() { curl -fsS -m 120 --cacert tls.crt "$url/$1" "${@:2}"; }
# usage: log_in REALM CLIENT USER; prints the tokens as JSON.
log_in() { call "realms/$1/protocol/openid-connect/token" -d "grant_type=password&scope=openid&client_id=$2&username=$3&password=secret"; }
id_token() { log_in shop corten "$1" | jq -er .id_token; }
admin() { call "admin/$1" --oauth2-bearer "$(log_in master admin-cli admin | jq -er .access_token)" "${@:2}"; }
# usage: as TOKEN ARGUMENT...
as() { kubectl --user=nobody --token="$1" "${@:2}"; }
# usage: is_refused MESSAGE TOKEN ARGUMENT...
is_refused() { ! as "${@:2}" 2> refusal && grep "$1" refusal; }

# Keycloak writes into its own directory.
cp -r "$1" keycloak
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=keycloak -addext "subjectAltName=IP:$2" -keyout tls.key -out tls.crt 2>/dev/null
# In a PID namespace, all of its processes end with `unshare`.
KC_BOOTSTRAP_ADMIN_USERNAME=admin KC_BOOTSTRAP_ADMIN_PASSWORD=secret JAVA_OPTS_APPEND=-XX:TieredStopAtLevel=1 \
    unshare --pid --mount-proc --kill-child keycloak/bin/kc.sh start-dev --http-host="$2" \
    --https-certificate-file="$PWD/tls.crt" --https-certificate-key-file="$PWD/tls.key" > keycloak.log 2>&1 &
trap 'kill -KILL $!' EXIT
within 900 log_in master admin-cli admin
jq -n '{
    realm: "shop", enabled: true, accessTokenLifespan: 3600, groups: [{name: "readers"}],
    clients: [{clientId: "corten", publicClient: true, directAccessGrantsEnabled: true, protocolMappers: [{
        name: "groups", protocol: "openid-connect", protocolMapper: "oidc-group-membership-mapper",
        config: {"claim.name": "groups", "full.path": "false", "id.token.claim": "true"}
    }]}],
    users: ["ann", "unverified"] | map({
        username: ., firstName: ., lastName: ., email: "\(.)@shop.test", emailVerified: (. == "ann"),
        enabled: true, groups: ["readers"], credentials: [{type: "password", value: "secret"}]
    })
}' | admin realms --json @-
jq -n --arg url "$url/realms/shop" --rawfile ca tls.crt '{
    apiVersion: "apiserver.config.k8s.io/v1", kind: "AuthenticationConfiguration",
    jwt: [{
        issuer: {url: $url, audiences: ["corten"], certificateAuthority: $ca},
        claimMappings: {username: {claim: "email", prefix: "oidc:"}, groups: {claim: "groups", prefix: "oidc:"}}
    }]
}' > "$3"

echo "a user has the rights of her group, and no others"
kubectl config set-credentials nobody
kubectl create rolebinding readers --clusterrole=view --group=oidc:readers
old="$(id_token ann)"
within 120 as "$old" get pods
is_refused 'User "oidc:ann@shop.test" cannot list' "$old" get secrets
unverified="$(id_token unverified)"
is_refused "must be logged in" "$unverified" get pods

echo "a new key is accepted, and the withdrawn one is not"
withdrawn="$(admin 'realms/shop/components?name=rsa-generated' | jq -er '.[0].id')"
admin realms/shop/components --json '{"name": "next", "providerId": "rsa-generated", "providerType": "org.keycloak.keys.KeyProvider", "config": {"priority": ["200"]}}'
admin "realms/shop/components/$withdrawn" -X DELETE
new="$(id_token ann)"
within 120 as "$new" get pods
within 120 is_refused "must be logged in" "$old" get pods
