//! Alarms (`NOSPACE`, `CORRUPT`), which make the cluster reject writes until they are cleared.

use std::collections::BTreeSet;

use ringbolt_proto::etcdserverpb::alarm_request::AlarmAction;
use ringbolt_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse, AlarmType};

use crate::limits::ALARMS_MAX;
use crate::types::MemberId;

/// The active alarms, ordered by (type, member). They are replicated and survive restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alarms {
    raised: BTreeSet<(i32, MemberId)>,
}

impl Alarms {
    /// True if any member has a `NOSPACE` alarm. The cluster then rejects writes that add data.
    #[must_use]
    pub fn no_space(&self) -> bool {
        self.any(AlarmType::Nospace)
    }

    /// True if any member has a `CORRUPT` alarm. The cluster then rejects all changes to data.
    #[must_use]
    pub fn corrupt(&self) -> bool {
        self.any(AlarmType::Corrupt)
    }

    /// Activates an alarm. Does nothing if it is already active, or if the type is `NONE`.
    pub fn raise(&mut self, member: MemberId, alarm: i32) {
        if alarm != AlarmType::None as i32 {
            self.raised.insert((alarm, member));
        }
    }

    /// Iterates over the active alarms in (type, member) order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (i32, MemberId)> {
        self.raised.iter().copied()
    }

    /// Applies an `AlarmRequest` and returns the alarms that it listed, activated or deactivated.
    /// An unknown action returns an empty list.
    ///
    /// Source: etcd `Maintenance.Alarm`.
    pub fn apply(&mut self, request: &AlarmRequest) -> AlarmResponse {
        let (member, none) = (MemberId(request.member_id), AlarmType::None as i32);
        let affected = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => {
                let wanted = |alarm: i32| request.alarm == none || request.alarm == alarm;
                self.iter().filter(|(alarm, _)| wanted(*alarm)).collect()
            }
            Ok(AlarmAction::Activate)
                if request.alarm != none && self.has_capacity(member, request.alarm) =>
            {
                self.raise(member, request.alarm);
                vec![(request.alarm, member)]
            }
            Ok(AlarmAction::Deactivate) if self.raised.remove(&(request.alarm, member)) => {
                vec![(request.alarm, member)]
            }
            _ => Vec::new(),
        };
        let to_wire = |(alarm, member): (i32, MemberId)| AlarmMember { member_id: member.0, alarm };
        AlarmResponse { header: None, alarms: affected.into_iter().map(to_wire).collect() }
    }

    /// Limits the number of alarms. A client can raise one for any member id and type, and each
    /// stays in memory and in responses until it is cleared.
    fn has_capacity(&self, member: MemberId, alarm: i32) -> bool {
        // The first `NOSPACE` or `CORRUPT` alarm is always accepted, because it must stop writes.
        let refuses = |kind: AlarmType| alarm == kind as i32 && !self.any(kind);
        self.raised.len() < ALARMS_MAX
            || self.raised.contains(&(alarm, member))
            || refuses(AlarmType::Nospace)
            || refuses(AlarmType::Corrupt)
    }

    fn any(&self, alarm: AlarmType) -> bool {
        let alarm = alarm as i32;
        let range = (alarm, MemberId(0))..=(alarm, MemberId(u64::MAX));
        self.raised.range(range).next().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: i32 = AlarmType::None as i32;
    const NO_SPACE: i32 = AlarmType::Nospace as i32;
    const CORRUPT: i32 = AlarmType::Corrupt as i32;

    /// Each row is a request (action, member, alarm) and the alarms that etcd returns for it.
    #[test]
    fn the_alarm_request() {
        let (get, activate, deactivate) = (0, 1, 2);
        type Row<'a> = (i32, u64, i32, &'a [(u64, i32)]);
        let rows: &[Row<'_>] = &[
            (get, 0, NONE, &[]),
            (activate, 1, NONE, &[]),
            (activate, 7, NO_SPACE, &[(7, NO_SPACE)]),
            (activate, 7, NO_SPACE, &[(7, NO_SPACE)]),
            (activate, 3, CORRUPT, &[(3, CORRUPT)]),
            (get, 99, NONE, &[(7, NO_SPACE), (3, CORRUPT)]),
            (get, 99, CORRUPT, &[(3, CORRUPT)]),
            (9, 3, CORRUPT, &[]),
            (deactivate, 8, NO_SPACE, &[]),
            (deactivate, 7, NONE, &[]),
            (deactivate, 7, NO_SPACE, &[(7, NO_SPACE)]),
            (deactivate, 7, NO_SPACE, &[]),
            (get, 0, NONE, &[(3, CORRUPT)]),
        ];
        let mut alarms = Alarms::default();
        for (action, member_id, alarm, expected) in rows {
            let request = AlarmRequest { action: *action, member_id: *member_id, alarm: *alarm };
            let response = alarms.apply(&request).alarms;
            let response: Vec<_> =
                response.iter().map(|alarm| (alarm.member_id, alarm.alarm)).collect();
            assert_eq!(&response, expected, "{request:?}");
        }
        assert!(alarms.corrupt());
        assert!(!alarms.no_space());
    }

    /// A client must not be able to raise millions of alarms for nonexistent members: each takes
    /// memory and appears in every response that lists alarms.
    #[test]
    fn alarms_are_limited() {
        let mut alarms = Alarms::default();
        let raise = |member_id| AlarmRequest { action: 1, member_id, alarm: 7 };
        let raised = (1..=2000).filter(|member| !alarms.apply(&raise(*member)).alarms.is_empty());
        assert_eq!(raised.count(), ALARMS_MAX);
        assert_eq!(alarms.apply(&raise(1)).alarms.len(), 1, "an active alarm needs no capacity");
        for alarm in [NO_SPACE, CORRUPT] {
            alarms.apply(&AlarmRequest { alarm, ..raise(1) });
        }
        assert!(alarms.no_space() && alarms.corrupt(), "these two are accepted at the limit");
    }
}
