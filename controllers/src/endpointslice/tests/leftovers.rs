//! Tests that no endpoint outlives its pod's address, whatever is done to its Service.

use super::*;

fn pods() -> Vec<Pod> {
    let named = [("a", "10.0.0.1"), ("b", "10.0.0.2")];
    Vec::from(named.map(|(name, ip)| pod(name, ip, 8080, true, false)))
}

fn slices() -> Vec<EndpointSlice> {
    written(&plan(service(json!({})), pods(), vec![]))
}

fn controller(service: Option<Service>, slices: Vec<EndpointSlice>) -> EndpointSlices {
    EndpointSlices {
        services: Cache::fixed(service, CacheOptions::all()),
        pods: Cache::fixed(pods(), CacheOptions::all()),
        nodes: Cache::fixed([], CacheOptions::all()),
        slices: Cache::fixed(slices, CacheOptions::all().index(BY_SERVICE, service_of)),
        prunes_leftovers: true,
    }
}

#[test]
fn a_service_that_lost_its_selector_keeps_only_the_addresses_that_its_pods_have() {
    let service = || service(json!({"selector": {}}));
    let prune = |pods: Vec<Pod>| {
        let mut controller = controller(Some(service()), slices());
        controller.pods = Cache::fixed(pods, CacheOptions::all());
        let view = controller.view(&ObjectName::new("d", "web"));
        controller.plan(&view, Timestamp::UNIX_EPOCH)
    };
    assert_eq!(prune(pods()), Plan::nothing());
    // Without pruning, the endpoints stay as upstream's do.
    assert_eq!(plan(service(), vec![], slices()), Plan::nothing());
    let moved = pod("b", "10.0.0.9", 8080, true, false);
    let mut finished = pods().remove(1);
    finished.status.get_or_insert_default().phase = Some("Succeeded".to_owned());
    for second in [None, Some(moved), Some(finished)] {
        let left = pods().into_iter().take(1).chain(second).collect();
        let updated = written(&prune(left)).remove(0);
        let endpoints = updated.endpoints.into_iter().flatten();
        let addresses = Vec::from_iter(endpoints.flat_map(|endpoint| endpoint.addresses));
        assert_eq!(addresses, ["10.0.0.1"]);
    }
}

#[test]
fn a_pod_that_ends_wakes_the_service_that_lost_its_selector() {
    let without_selector = || Some(service(json!({"selector": {}})));
    let pod = Arc::new(pods().remove(0));
    let deleted = Change::Deleted(Arc::clone(&pod));
    let with_slices = controller(without_selector(), slices());
    assert_eq!(with_slices.of_pod(&deleted), [ObjectName::new("d", "web")]);
    assert_eq!(with_slices.of_pod(&Change::Added(pod)), []);
    assert_eq!(controller(without_selector(), vec![]).of_pod(&deleted), []);
}

#[test]
fn the_orphaned_slices_of_a_deleted_service_are_deleted() {
    let plan = |slice: &EndpointSlice| {
        let controller = controller(None, vec![slice.clone()]);
        let view = controller.view(&ObjectName::new("d", "web"));
        controller.plan(&view, Timestamp::UNIX_EPOCH)
    };
    let mut slice = slices().remove(0);
    assert_eq!(plan(&slice), Plan::nothing());
    slice.metadata.owner_references = None;
    assert_eq!(plan(&slice), Plan::of([Action::delete(&slice)]));
}

#[test]
fn a_slice_that_would_outgrow_the_store_is_deleted() {
    let mut large = service(json!({}));
    let labels = (0..10_000).map(|number| (format!("{number:060}"), String::new()));
    large.metadata.labels = Some(labels.collect());
    let actions = plan(large, pods(), slices()).actions;
    assert_eq!(actions, [Action::delete(&slices()[0])]);
}
