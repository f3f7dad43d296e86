# The API server has a low memory limit, and one namespace has hundreds of ConfigMaps.
#
# before: for n in $(seq 400); do echo ---; echo "{apiVersion: v1, kind: ConfigMap, metadata: {name: map-$n}, data: {key: x$(openssl rand -hex 1500)}}"; done | kubectl create -f -
# after: corten config set roles.apiserver.memory_limit=20
# ask: namespace/$NAMESPACE
# cause: TenantOverShare
# shows: over its share
# cleanup: corten config set --unset roles.apiserver.memory_limit
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
