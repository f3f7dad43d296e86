#!/usr/bin/env bash
# Starts a driver or an executor from the arguments and variables that Spark gives its pods. The Python package has no such script.
set -euo pipefail
export JAVA_HOME=/job/java SPARK_HOME=/spark JAVA_TOOL_OPTIONS=-XX:TieredStopAtLevel=1
if [ "$1" = driver ]; then
    exec /spark/bin/spark-submit --deploy-mode client --conf "spark.driver.bindAddress=$SPARK_DRIVER_BIND_ADDRESS" "${@:2}"
fi
options=()
for variable in "${!SPARK_JAVA_OPT_@}"; do options+=("${!variable}"); done
exec /job/java/bin/java "${options[@]}" "-Xmx$SPARK_EXECUTOR_MEMORY" -cp '/spark/jars/*' \
    org.apache.spark.scheduler.cluster.k8s.KubernetesExecutorBackend \
    --app-id "$SPARK_APPLICATION_ID" --cores "$SPARK_EXECUTOR_CORES" --driver-url "$SPARK_DRIVER_URL" --executor-id "$SPARK_EXECUTOR_ID" \
    --hostname "$SPARK_EXECUTOR_POD_IP" --podName "$SPARK_EXECUTOR_POD_NAME" --resourceProfileId "$SPARK_RESOURCE_PROFILE_ID"
