#!/usr/bin/env bash
# Runs a Spark job with its driver in a pod, and then with its driver on the host. spark.rs runs it on a lab's host.
# usage: spark.sh TOOL_DIRECTORY HOST_ADDRESS
set -Eeuo pipefail
trap 'echo "line $LINENO failed"; kubectl describe pods; tail -n 60 ./*.log' ERR
export SPARK_HOME="$1/packages/pyspark"
sources="$(dirname "$0")/spark"

install -D -t job "$sources/entrypoint.sh"
javac -proc:none -cp "$SPARK_HOME/jars/*" -d classes "$sources/Shuffle.java"
jar -cf job/shuffle.jar -C classes .
# Debian's JDK links to files in /etc, and to some that are not installed.
java="$PWD/job/java"
mkdir "$java"
(cd "$(dirname "$(realpath "$(command -v java)")")/.." && find -L bin conf lib -type f -exec cp --parents -t "$java" {} +)
jq -n --arg job "$PWD/job" --arg spark "$SPARK_HOME" '{job: $job, spark: $spark, usr: "/usr", lib: "/usr/lib", lib64: "/usr/lib64"} | to_entries | {
    apiVersion: "v1", kind: "Pod", spec: {
        volumes: map({name: .key, hostPath: {path: .value}}),
        containers: [{name: "spark", volumeMounts: map({name: .key, mountPath: "/\(.key)", readOnly: true})}]
    }
}' > pod.json
claim=spark.kubernetes.executor.volumes.persistentVolumeClaim.spark-local-dir-1
cat > spark.conf <<END
spark.master k8s://$(kubectl config view -o 'jsonpath={.clusters[0].cluster.server}')
spark.executor.instances 1
spark.ui.enabled false
spark.kubernetes.namespace $NAMESPACE
spark.kubernetes.container.image registry.test/spark:1
spark.kubernetes.driver.podTemplateFile pod.json
spark.kubernetes.driver.request.cores 500m
spark.kubernetes.executor.podTemplateFile pod.json
spark.kubernetes.executor.request.cores 500m
$claim.mount.path /data
$claim.options.claimName OnDemand
$claim.options.sizeLimit 64Mi
$claim.options.storageClass local
END
kubectl create rolebinding spark --clusterrole=edit "--serviceaccount=$NAMESPACE:default"

# The host's name resolves to a loopback address, as on Debian. Spark then takes the first other address of a link.
printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$(hostname)" > hosts
export JAVA_TOOL_OPTIONS="-Djdk.net.hosts.file=hosts -XX:TieredStopAtLevel=1"
submit() { timeout 600 "$SPARK_HOME/bin/spark-submit" --properties-file spark.conf --class Shuffle "$@"; }
leaves_nothing() { timeout 120 sh -c 'until kubectl get pods,pvc,services,networkpolicies 2>&1 | grep "No resources"; do sleep 2; done'; }

echo "cluster mode"
submit --deploy-mode cluster --conf spark.kubernetes.driver.pod.name=driver local:///job/shuffle.jar > submit.log 2>&1
kubectl logs driver > driver.log
grep -xF 'counted {a=3, b=1}' driver.log
kubectl delete pod driver
leaves_nothing

echo "client mode"
submit --deploy-mode client job/shuffle.jar > client.log 2>&1
grep -xF "driver at $2" client.log
grep -xF 'counted {a=3, b=1}' client.log
leaves_nothing
