//! Tests of the addresses that a node dials.

use super::*;

fn server(id: &str, address: &str) -> Server {
    Server {
        id: id.to_owned(),
        address: address.parse().unwrap(),
    }
}

fn balancer() -> Address {
    Address {
        host: "api.test".to_owned(),
        port: 6443,
    }
}

/// A plan with the configured address `api.test:6443`, and a tunnel number 1 to the server `a`, which lists `servers`.
fn with_tunnel(servers: &[Server]) -> Plan {
    let mut plan = Plan::default();
    plan.set_configured(vec![balancer()]);
    plan.opened(&balancer(), "a".to_owned(), 1, b"old".to_vec());
    plan.listed(1, servers.to_vec());
    plan
}

/// Advances `now` to the next attempts, and returns their addresses.
fn next(plan: &mut Plan, now: &mut Instant) -> Vec<String> {
    assert_eq!(plan.start_due(*now, || 1.0), []);
    *now = plan.next_due().unwrap_or(*now);
    let due = plan.start_due(*now, || 1.0);
    due.iter().map(ToString::to_string).collect()
}

#[test]
fn a_missing_server_is_dialed_at_its_own_address_and_through_the_load_balancer() {
    let both = [server("a", "10.0.0.1:6443"), server("b", "10.0.0.2:6443")];
    let mut plan = with_tunnel(&both);
    plan.set_configured(vec![balancer(), both[0].address.into()]);
    let mut now = Instant::now();
    assert_eq!(
        next(&mut plan, &mut now),
        ["10.0.0.2:6443", "api.test:6443"]
    );
    plan.failed(&both[1].address.into(), Failure::Error("no".to_owned()));
    assert_eq!(plan.status().cause.unwrap(), "10.0.0.2:6443: no");
    plan.opened(&balancer(), "b".to_owned(), 2, Vec::new());
    assert!(next(&mut plan, &mut now).is_empty());
    assert_eq!((plan.status().held, plan.status().missing), (2, 0));
}

#[test]
fn an_address_that_all_servers_share_is_dialed_until_all_are_reached() {
    let servers = ["a", "b", "c"].map(|id| server(id, "10.0.0.9:443"));
    let mut plan = with_tunnel(&servers);
    let shared = Address::from(servers[0].address);
    plan.set_configured(vec![shared.clone()]);
    let mut now = Instant::now();
    let mut waits = Vec::new();
    for _ in 0..7 {
        let before = now;
        assert_eq!(next(&mut plan, &mut now), ["10.0.0.9:443"]);
        waits.push((now - before).as_millis());
        plan.failed(&shared, Failure::Duplicate);
    }
    assert_eq!(waits, [500, 500, 500, 1000, 1000, 1000, 2000]);

    // A new server ends the back-off.
    plan.listed(1, vec![server("d", "10.0.0.9:443")]);
    let before = now;
    assert_eq!(next(&mut plan, &mut now), ["10.0.0.9:443"]);
    assert_eq!(now - before, DELAY_MIN);
}

#[test]
fn an_outdated_list_hides_no_server() {
    let servers = ["a", "b", "c"].map(|id| server(id, "10.0.0.9:443"));
    let mut plan = with_tunnel(&servers);
    plan.opened(&balancer(), "b".to_owned(), 2, Vec::new());
    plan.listed(2, servers[..2].to_vec());
    assert_eq!(plan.status().missing, 1);
    plan.listed(1, servers[..2].to_vec());
    assert_eq!(plan.status().missing, 0, "the server c has left");
}

#[test]
fn a_renewed_certificate_replaces_the_tunnel_without_a_gap() {
    let mut plan = with_tunnel(&[]);
    let mut now = Instant::now();
    plan.set_certificate(b"old");
    assert!(next(&mut plan, &mut now).is_empty());
    plan.set_certificate(b"new");
    assert_eq!(next(&mut plan, &mut now), ["api.test:6443"]);
    assert!(plan.current().is_empty() && plan.status().missing == 0);
    let replaced = plan.opened(&balancer(), "a".to_owned(), 2, b"new".to_vec());
    assert_eq!(replaced, Some(1));
    plan.closed(1);
    assert_eq!(plan.current(), ["a"]);
}

#[test]
fn a_server_without_tunnels_is_asked_rarely_and_is_no_problem() {
    let mut plan = with_tunnel(&[]);
    plan.closed(1);
    let mut now = Instant::now();
    assert_eq!(next(&mut plan, &mut now), ["api.test:6443"]);
    plan.failed(&balancer(), Failure::Unsupported);
    let before = now;
    assert_eq!(next(&mut plan, &mut now), ["api.test:6443"]);
    assert_eq!((now - before, plan.status().cause), (DELAY_MAX, None));
}
