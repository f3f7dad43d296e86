#!/usr/bin/env bash
# fabric8's kube-api-test 7.6.1 cannot read those of its environment variables that hold a boolean or a number.
#
# KUBE_API_TEST_OFFLINE_MODE=true is the way to keep it from downloading etcd and kube-apiserver. With it, no test starts.
#
# The first failure was met in use, with no guess. Guess before the run, for the other two variables: they fail in the same way.
# Seen: "ClassCastException: Cannot cast java.lang.String to java.lang.Boolean" for KUBE_API_TEST_OFFLINE_MODE and
# KUBE_API_TEST_WAIT_FOR_ETCD_HEALTH_CHECK, and "... to java.lang.Integer" for KUBE_API_TEST_STARTUP_TIMEOUT.
# A variable that holds text works. Needs Maven and a JDK.
set -euo pipefail
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
cd "$work"
mvn -q -B org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy -Dartifact=io.fabric8:kube-api-test:7.6.1 -DoutputDirectory=. >/dev/null
cat >Settings.java <<'JAVA'
public class Settings {
    public static void main(String[] arguments) {
        io.fabric8.kubeapitest.KubeAPIServerConfigBuilder.anAPIServerConfig().build();
        System.out.println("the settings were read");
    }
}
JAVA
javac -cp kube-api-test-7.6.1.jar Settings.java
# usage: expect VARIABLE=VALUE TEXT
expect() {
    local output
    output="$(env "$1" java -cp .:kube-api-test-7.6.1.jar Settings 2>&1 || true)"
    echo "$1: ${output%%$'\n'*}"
    grep -qF "$2" <<<"$output"
}
expect KUBE_API_TEST_DIR="$work" 'the settings were read'
expect KUBE_API_TEST_OFFLINE_MODE=true 'Cannot cast java.lang.String to java.lang.Boolean'
expect KUBE_API_TEST_WAIT_FOR_ETCD_HEALTH_CHECK=true 'Cannot cast java.lang.String to java.lang.Boolean'
expect KUBE_API_TEST_STARTUP_TIMEOUT=120000 'Cannot cast java.lang.String to java.lang.Integer'
