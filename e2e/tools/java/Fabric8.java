import static java.util.concurrent.TimeUnit.MINUTES;

import io.fabric8.kubernetes.api.model.ConfigMapBuilder;
import io.fabric8.kubernetes.client.KubernetesClient;
import io.fabric8.kubernetes.client.KubernetesClientBuilder;
import java.io.ByteArrayOutputStream;
import java.util.concurrent.CompletableFuture;

/** Uses fabric8's client with the kubeconfig in $KUBECONFIG, and prints a line for each step that succeeds. */
public class Fabric8 {
    public static void main(String[] arguments) throws Exception {
        try (var client = new KubernetesClientBuilder().build()) {
            watches(client);
            System.out.println("watches ok");
            pods(client);
            System.out.println("pods ok");
        }
    }

    /** The informer watches over a WebSocket. It has made its list before the object exists. */
    static void watches(KubernetesClient client) throws Exception {
        var maps = client.configMaps().inNamespace("default");
        var map = new ConfigMapBuilder().withNewMetadata().withName("java").endMetadata().addToData("a", "b").build();
        var listed = new CompletableFuture<Void>();
        var seen = maps.withName("java").informOnCondition(all -> {
            listed.complete(null);
            return !all.isEmpty();
        });
        listed.get(2, MINUTES);
        maps.resource(map).serverSideApply();
        expect(map.getData(), seen.get(2, MINUTES).get(0).getData());
        expect(1, maps.resource(map).delete().size());
    }

    static void pods(KubernetesClient client) throws Exception {
        client.run().inNamespace("default").withName("java").withImage("registry.test/web:1").done();
        var pod = client.pods().inNamespace("default").withName("java");
        pod.waitUntilReady(2, MINUTES);
        var output = new ByteArrayOutputStream();
        try (var exec = pod.writingOutput(output).exec("sh", "-c", "hostname; exit 3")) {
            expect(3, exec.exitCode().get(2, MINUTES));
        }
        expect("java\n", output.toString());
        try (var log = pod.watchLog()) {
            expect("serving 1", new String(log.getOutput().readNBytes("serving 1".length())));
        }
        pod.delete();
    }

    static void expect(Object expected, Object found) {
        if (!expected.equals(found)) {
            throw new AssertionError("expected " + expected + ", found " + found);
        }
    }
}
