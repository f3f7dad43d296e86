//! The built-in ingress beside Traefik, which wants ports 80 and 443 too. Both have an Ingress for the same host name,
//! with different backends, so each response tells which of the two has the port.

use std::net::IpAddr;

use anyhow::{Result, ensure};
use corten_e2e::cluster::{step, tool};
use corten_e2e::image::{Recipe, tools};
use serde_json::{Value, json};

use super::{HOST, LARGE_IMAGE_LIMIT, Shop, app, expect};

/// The responses of the backends of the two controllers.
const BUILT_IN: &str = "web";
const TRAEFIK: &str = "other";

const TRAEFIK_OBJECTS: &str = "apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: traefik}
spec: {controller: traefik.io/ingress-controller}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik}
spec:
  selector: {matchLabels: {app: traefik}}
  strategy: {type: Recreate}
  template:
    metadata: {labels: {app: traefik}}
    spec:
      nodeSelector: {kubernetes.io/hostname: h2}
      terminationGracePeriodSeconds: 1
      containers:
      - name: traefik
        image: registry.test/traefik:1
        args:
        - --entrypoints.web.address=:80
        - --entrypoints.websecure.address=:443
        - --entrypoints.websecure.http.tls=true
        - --providers.kubernetesingress.ingressclass=traefik
        - --providers.kubernetesingress.ingressendpoint.publishedservice=default/traefik
        - --global.checknewversion=false
        ports: [{name: web, containerPort: 80}, {name: websecure, containerPort: 443}]";

#[test]
#[ignore = "needs Traefik: make e2e SUITE=ingress"]
fn ports_that_traefik_wants_too_belong_to_one_of_the_two() {
    let shop = Shop::with_web("traefik").expect("cluster");
    let steps = [
        install,
        the_first_keeps_the_ports_of_a_load_balancer,
        the_first_keeps_the_ports_on_the_host_network,
        a_host_port_always_wins,
    ];
    for run in steps {
        run(&shop).unwrap_or_else(|error| panic!("{error:#}"));
    }
}

fn install(shop: &Shop) -> Result<()> {
    // Traefik needs the dynamic loader, which the image of tools has.
    let recipe = Recipe {
        binaries: vec![("traefik".to_owned(), tool("traefik")?)],
        entrypoint: vec!["/traefik".to_owned()],
        ..tools("1")
    };
    shop.cluster.push(&recipe, "traefik:1")?;
    shop.kubectl(
        "create clusterrolebinding traefik --clusterrole=cluster-admin --serviceaccount=default:default",
    )?;
    shop.cluster.apply(&app(TRAEFIK, "h1", "IPv4"))?;
    shop.cluster.apply(TRAEFIK_OBJECTS)?;
    shop.issue("default", "shop-cert")?;
    shop.kubectl(&format!(
        "create ingress other --class=traefik --rule={HOST}/*={TRAEFIK}:80,tls=shop-cert"
    ))?;
    shop.cluster
        .rolled_out("deployment/traefik", LARGE_IMAGE_LIMIT)
}

fn the_first_keeps_the_ports_of_a_load_balancer(shop: &Shop) -> Result<()> {
    let expose = "expose deployment traefik --type=LoadBalancer";
    let both = shop.nodes.map(|node| node.to_string()).join(" ");
    step("Traefik's LoadBalancer Service is first");
    shop.kubectl(expose)?;
    served_by(shop, [TRAEFIK, TRAEFIK])?;
    create_built_in_ingress(shop)?;
    shop.wait_for_event(
        "node h2 does not serve port 443: the LoadBalancer Service default/traefik",
    )?;
    served_by(shop, [TRAEFIK, TRAEFIK])?;
    expect(&both, || addresses(shop, "ingress/other"))?;
    expect("", || addresses(shop, "ingress/shop"))?;

    step("the built-in ingress is first");
    shop.kubectl("delete service traefik")?;
    served_by(shop, [BUILT_IN, BUILT_IN])?;
    expect(&both, || addresses(shop, "ingress/shop"))?;
    shop.kubectl(expose)?;
    shop.wait_for_event("the built-in ingress")?;
    expect("", || addresses(shop, "service/traefik"))?;
    served_by(shop, [BUILT_IN, BUILT_IN])?;
    shop.kubectl("delete ingress shop")?;
    served_by(shop, [TRAEFIK, TRAEFIK])?;
    shop.kubectl("delete service traefik").map(drop)
}

fn the_first_keeps_the_ports_on_the_host_network(shop: &Shop) -> Result<()> {
    step("Traefik is first on the network of the host h2");
    change_pods(shop, json!({"hostNetwork": true}))?;
    expect(TRAEFIK, || shop.fetch(shop.nodes[1], 443, "/"))?;
    create_built_in_ingress(shop)?;
    shop.wait_for_event("node h2 does not serve port 443: Address already in use")?;
    served_by(shop, [BUILT_IN, TRAEFIK])?;
    expect(&shop.nodes[0].to_string(), || {
        addresses(shop, "ingress/shop")
    })?;

    step("the built-in ingress takes the ports while Traefik is away");
    shop.kubectl("scale deployment traefik --replicas=0")?;
    served_by(shop, [BUILT_IN, BUILT_IN])?;
    shop.kubectl("scale deployment traefik --replicas=1")?;
    let log = ["logs", "deployment/traefik"];
    shop.cluster.shows(&log, &["address already in use"])?;

    step("a label keeps the built-in ingress off Traefik's node");
    shop.kubectl("label node h1 corten.dev/ingress=")?;
    served_by(shop, [BUILT_IN, TRAEFIK])
}

fn a_host_port_always_wins(shop: &Shop) -> Result<()> {
    step("Traefik's host ports take the connections from an ingress that was first");
    shop.kubectl("scale deployment traefik --replicas=0")?;
    shop.kubectl("label node h1 corten.dev/ingress-")?;
    served_by(shop, [BUILT_IN, BUILT_IN])?;
    let ports = [80, 443].map(|port| json!({"containerPort": port, "hostPort": port}));
    let container = json!({"name": "traefik", "ports": ports});
    change_pods(
        shop,
        json!({"hostNetwork": false, "containers": [container]}),
    )?;
    shop.kubectl("scale deployment traefik --replicas=1")?;
    served_by(shop, [BUILT_IN, TRAEFIK])?;
    shop.kubectl("label node h1 corten.dev/ingress=")?;
    expect(&shop.nodes[0].to_string(), || {
        addresses(shop, "ingress/shop")
    })?;
    served_by(shop, [BUILT_IN, TRAEFIK])
}

fn create_built_in_ingress(shop: &Shop) -> Result<()> {
    shop.kubectl(&format!(
        "create ingress shop --rule={HOST}/*={BUILT_IN}:80,tls=shop-cert"
    ))?;
    ensure!(
        shop.cluster
            .field("ingress", "shop", "/spec/ingressClassName")?
            == "corten"
    );
    Ok(())
}

/// Merges `spec` into that of Traefik's pods.
fn change_pods(shop: &Shop, spec: Value) -> Result<()> {
    let patch = json!({"spec": {"template": {"spec": spec}}});
    shop.kubectl(&format!("patch deployment traefik -p {patch}"))
        .map(drop)
}

/// Waits until both ports of each of the two nodes belong to the controller that is given for that node.
fn served_by(shop: &Shop, controllers: [&str; 2]) -> Result<()> {
    let served = |node: IpAddr, controller| {
        expect(controller, || shop.fetch(node, 443, "/"))?;
        // Only the built-in ingress redirects to HTTPS.
        let redirect = format!("https://{HOST}/");
        let plain = if controller == BUILT_IN {
            &redirect
        } else {
            controller
        };
        expect(plain, || shop.fetch(node, 80, "/"))
    };
    served(shop.nodes[0], controllers[0])?;
    served(shop.nodes[1], controllers[1])
}

fn addresses(shop: &Shop, object: &str) -> Result<String> {
    shop.kubectl(&format!(
        "get {object} -o jsonpath={{.status.loadBalancer.ingress[*].ip}}"
    ))
}
