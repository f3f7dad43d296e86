//! The quota usage of a ResourceClaim: the most devices of each class that it could be allocated.

use corten_json::Value;

use super::Quantities;
use crate::json::Get;
use crate::quantity::{Format, Quantity};
use crate::rules::devices::DEVICES_MAX;

pub(super) fn usage(claim: &Value) -> Quantities {
    let mut total = Quantities::new();
    for request in claim.at("spec").at("devices").list("requests") {
        let mut worst = Quantities::new();
        for alternative in request
            .list("firstAvailable")
            .iter()
            .chain(request.opt("exactly"))
        {
            let count = match alternative.text("allocationMode") {
                "All" => DEVICES_MAX as i64,
                _ => alternative.int("count").unwrap_or(1),
            };
            let name = format!(
                "{}.deviceclass.resource.k8s.io/devices",
                alternative.text("deviceClassName")
            );
            let most = worst.entry(name).or_insert(Quantity::ZERO);
            *most = Quantity::new(count, Format::DecimalSi).max(*most);
        }
        for (name, count) in worst {
            let sum = total.entry(name).or_insert(Quantity::ZERO);
            *sum = sum.plus(count);
        }
    }
    total
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    #[test]
    fn requests_add_up_and_alternatives_count_with_their_maximum() {
        let listed = [2, 5].map(|count| json!({"deviceClassName": "a", "count": count}));
        let requests = json!([{"exactly": {"deviceClassName": "a", "allocationMode": "All"}}, {"firstAvailable": listed}]);
        let usage = super::usage(&json!({"spec": {"devices": {"requests": requests}}}));
        assert_eq!(
            crate::rules::quota::display(&usage),
            "a.deviceclass.resource.k8s.io/devices=37"
        );
    }
}
