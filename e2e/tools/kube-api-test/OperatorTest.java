import static java.util.concurrent.TimeUnit.MINUTES;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpsConfigurator;
import com.sun.net.httpserver.HttpsServer;
import io.fabric8.kubeapitest.cert.CertManager;
import io.fabric8.kubeapitest.junit.EnableKubeAPIServer;
import io.fabric8.kubeapitest.junit.KubeConfig;
import io.fabric8.kubernetes.api.model.ConfigMap;
import io.fabric8.kubernetes.api.model.ConfigMapBuilder;
import io.fabric8.kubernetes.api.model.GenericKubernetesResource;
import io.fabric8.kubernetes.api.model.admission.v1.AdmissionResponseBuilder;
import io.fabric8.kubernetes.api.model.admission.v1.AdmissionReview;
import io.fabric8.kubernetes.client.Config;
import io.fabric8.kubernetes.client.KubernetesClient;
import io.fabric8.kubernetes.client.KubernetesClientBuilder;
import io.fabric8.kubernetes.client.KubernetesClientException;
import io.fabric8.kubernetes.client.dsl.base.ResourceDefinitionContext;
import io.fabric8.kubernetes.client.internal.CertUtils;
import io.fabric8.kubernetes.client.utils.KubernetesSerialization;
import java.io.File;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Base64;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import org.bouncycastle.asn1.x509.GeneralName;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/**
 * Tests as the author of a Java operator writes them with fabric8's kube-api-test, whose own tests are not published.
 * They know nothing of Corten, and must pass on etcd and kube-apiserver too.
 */
@Timeout(value = 5, unit = MINUTES)
class OperatorTest {
    static final KubernetesSerialization JSON = new KubernetesSerialization();

    static final String WIDGETS = """
        apiVersion: apiextensions.k8s.io/v1
        kind: CustomResourceDefinition
        metadata: {name: widgets.example.com}
        spec:
          group: example.com
          scope: Namespaced
          names: {kind: Widget, plural: widgets}
          versions:
          - name: v1
            served: true
            storage: true
            subresources: {status: {}}
            schema:
              openAPIV3Schema:
                type: object
                properties:
                  spec:
                    type: object
                    x-kubernetes-validations: [{rule: self.min <= self.max, message: min exceeds max}]
                    properties: {min: {type: integer}, max: {type: integer, default: 5}}
                  status: {type: object, properties: {phase: {type: string}}}
        """;

    static final String WEBHOOK = """
        apiVersion: admissionregistration.k8s.io/v1
        kind: MutatingWebhookConfiguration
        metadata: {name: stamp}
        webhooks:
        - name: stamp.example.com
          admissionReviewVersions: [v1]
          sideEffects: None
          objectSelector: {matchLabels: {stamp: me}}
          rules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [configmaps]}]
          clientConfig: {url: "https://127.0.0.1:%d/", caBundle: %s}
        """;

    static ConfigMap configMap(String name) {
        return new ConfigMapBuilder().withNewMetadata().withName(name).endMetadata().addToData("a", "b").build();
    }

    static KubernetesClient connect(String kubeconfig) {
        return new KubernetesClientBuilder().withConfig(Config.fromKubeconfig(kubeconfig)).build();
    }

    @Nested
    @EnableKubeAPIServer
    class OneServerForTheClass {
        @KubeConfig
        static String kubeconfig;

        KubernetesClient client;

        @BeforeEach
        void open() {
            client = connect(kubeconfig);
        }

        @AfterEach
        void close() {
            client.close();
        }

        @Test
        void anInformerSeesAnAppliedObject() throws Exception {
            var listed = new CompletableFuture<Void>();
            var seen = client.configMaps().withName("applied").informOnCondition(all -> {
                listed.complete(null);
                return !all.isEmpty();
            });
            listed.get();
            client.resource(configMap("applied")).serverSideApply();
            assertEquals(Map.of("a", "b"), seen.get().get(0).getData());
        }

        @Test
        void aStaleUpdateIsAConflict() {
            var stale = client.resource(configMap("stale")).create();
            client.resource(stale).edit(map -> map.edit().addToData("c", "d").build());
            var refusal = assertThrows(KubernetesClientException.class, () -> client.resource(stale).update());
            assertEquals(409, refusal.getCode());
        }

        @Test
        void aCustomObjectIsDefaultedAndValidatedAndHasAStatus() {
            client.resource(WIDGETS).create();
            client.resource(WIDGETS).waitUntilCondition(crd -> JSON.asJson(crd).contains("Established"), 1, MINUTES);
            var context = new ResourceDefinitionContext.Builder()
                .withGroup("example.com").withVersion("v1").withKind("Widget").withNamespaced(true).build();
            var widgets = client.genericKubernetesResources(context);

            var refusal = assertThrows(KubernetesClientException.class, () -> widgets.resource(widget(6)).create());
            assertTrue(refusal.getMessage().contains("min exceeds max"), refusal.getMessage());

            var created = widgets.resource(widget(1)).create();
            assertEquals(5, created.<Integer>get("spec", "max"));
            created.setAdditionalProperty("status", Map.of("phase", "Done"));
            var updated = widgets.resource(created).updateStatus();
            assertEquals("Done", updated.get("status", "phase"));
            assertEquals(1, updated.getMetadata().getGeneration());
        }

        GenericKubernetesResource widget(int min) {
            var text = "{apiVersion: example.com/v1, kind: Widget, metadata: {name: w}, spec: {min: %d}}";
            return JSON.unmarshal("---\n" + text.formatted(min), GenericKubernetesResource.class);
        }

        @Test
        void aPodNeedsNoServiceAccountAndIsNotScheduled() {
            var pod = client.run().withName("web").withImage("web").done();
            assertNull(pod.getSpec().getServiceAccountName());
            assertEquals("Pending", pod.getStatus().getPhase());
        }

        /** kube-api-test's helper makes the webhook's certificate, which is self-signed and no CA. */
        @Test
        void aWebhookInTheTestChangesAnObject(@TempDir Path directory) throws Exception {
            File key = directory.resolve("key").toFile();
            File certificate = directory.resolve("certificate").toFile();
            var address = new GeneralName(GeneralName.iPAddress, "127.0.0.1");
            CertManager.generateKeyAndCertificate("CN=webhook", key, certificate, address);
            var server = HttpsServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
            server.setHttpsConfigurator(new HttpsConfigurator(tls(key, certificate)));
            server.createContext("/", this::stamp);
            server.start();
            try {
                var bundle = Base64.getEncoder().encodeToString(Files.readAllBytes(certificate.toPath()));
                client.resource(WEBHOOK.formatted(server.getAddress().getPort(), bundle)).create();
                var map = configMap("stamped").edit().editMetadata().addToLabels("stamp", "me").endMetadata().build();
                // kube-apiserver learns of a webhook through a watch, so the first requests may pass without it.
                while (!client.resource(map).dryRun().create().getData().containsKey("stamped")) {
                    Thread.sleep(100);
                }
                assertEquals("yes", client.resource(map).create().getData().get("stamped"));
            } finally {
                server.stop(0);
            }
        }

        SSLContext tls(File key, File certificate) throws Exception {
            var password = "changeit";
            var store = CertUtils.createKeyStore(
                null, certificate.getPath(), null, key.getPath(), "RSA", password, null, password);
            var keys = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
            keys.init(store, password.toCharArray());
            var context = SSLContext.getInstance("TLS");
            context.init(keys.getKeyManagers(), null, null);
            return context;
        }

        void stamp(HttpExchange exchange) throws IOException {
            var review = JSON.unmarshal(exchange.getRequestBody(), AdmissionReview.class);
            var patch = "[{\"op\": \"add\", \"path\": \"/data/stamped\", \"value\": \"yes\"}]";
            review.setResponse(new AdmissionResponseBuilder()
                .withUid(review.getRequest().getUid())
                .withAllowed(true)
                .withPatchType("JSONPatch")
                .withPatch(Base64.getEncoder().encodeToString(patch.getBytes()))
                .build());
            review.setRequest(null);
            var body = JSON.asJson(review).getBytes();
            exchange.getResponseHeaders().set("Content-Type", "application/json");
            exchange.sendResponseHeaders(200, body.length);
            exchange.getResponseBody().write(body);
            exchange.close();
        }
    }

    @Nested
    class OneServerForEachTest {
        @KubeConfig
        String kubeconfig;

        @Test
        @EnableKubeAPIServer(apiServerFlags = {"--runtime-config", "batch/v1=false"})
        void aFlagOfTheAnnotationTakesEffect() {
            try (var client = connect(kubeconfig)) {
                assertNull(client.getApiGroup("batch"));
                assertNotNull(client.getApiGroup("apps"));
            }
        }

        @Test
        @EnableKubeAPIServer(updateKubeConfigFile = true)
        void aClientFindsTheServerInTheDefaultKubeconfig() {
            try (var client = new KubernetesClientBuilder().build()) {
                assertEquals("Active", client.namespaces().withName("default").get().getStatus().getPhase());
            }
        }
    }
}
