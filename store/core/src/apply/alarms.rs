//! Applies the commands that raise, clear and list alarms.
//!
//! Invariant: the alarms in memory equal their rows.

use bytes::Bytes;
use corten_proto::etcd::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, alarm_request::AlarmAction,
};

use super::Pending;
use crate::{backend::Keyspace, codec};

impl Pending {
    pub(super) fn alarm(&mut self, request: &AlarmRequest) -> AlarmResponse {
        let none = AlarmType::None as i32;
        let named = |member: u64, alarm: i32| {
            (request.member_id == 0 || member == request.member_id)
                && (request.alarm == none || alarm == request.alarm)
        };
        let mut changed = Vec::new();
        match request.action() {
            AlarmAction::Get => {
                changed.extend(self.alarms.0.iter().filter(|(m, a)| named(*m, *a)).copied())
            }
            AlarmAction::Activate if request.alarm != none => {
                let alarm = (request.member_id, request.alarm);
                self.alarms.0.insert(alarm);
                self.view.batch.put(
                    Keyspace::Meta,
                    codec::alarm_row(alarm.0, alarm.1),
                    Bytes::new(),
                );
                changed.push(alarm);
            }
            AlarmAction::Activate => {}
            AlarmAction::Deactivate => {
                changed.extend(self.alarms.0.iter().filter(|(m, a)| named(*m, *a)).copied());
                for (member, alarm) in &changed {
                    self.alarms.0.remove(&(*member, *alarm));
                    self.view
                        .batch
                        .delete(Keyspace::Meta, codec::alarm_row(*member, *alarm));
                }
            }
        }
        let alarms = changed
            .into_iter()
            .map(|(member_id, alarm)| AlarmMember { member_id, alarm })
            .collect();
        AlarmResponse {
            header: Some(self.header()),
            alarms,
        }
    }
}
