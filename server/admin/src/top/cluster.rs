//! Finds the members, and asks each for its status and its activity.
//!
//! Each member has a task that keeps its `Top` call open, so a dead one delays no other. The
//! statuses are asked for all at once, so that the indexes in them can be compared.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ringbolt_proto::etcdserverpb::{self, StatusResponse};
use ringbolt_proto::ringboltpb::{TopRequest, TopResponse};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::report::{MemberReport, Report};
use crate::client::{CallError, Member};

/// How long a report waits for a member's activity, beyond the interval, and for its status.
const PATIENCE: Duration = Duration::from_secs(1);
/// The same for the first report, which includes connecting and logging in.
const FIRST_PATIENCE: Duration = Duration::from_secs(8);
/// The most members of a cluster.
const MEMBERS_MAX: usize = 64;

type Activity = Result<TopResponse, String>;

/// The members that are being watched.
pub struct Cluster {
    watched: Vec<Watched>,
    listed: Vec<etcdserverpb::Member>,
    interval: Duration,
    depth: watch::Sender<u32>,
    patience: Duration,
}

struct Watched {
    member: Arc<Member>,
    /// 0 for an endpoint of the flags that has never answered.
    id: u64,
    is_given: bool,
    activity: watch::Receiver<Activity>,
    task: JoinHandle<()>,
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Cluster {
    /// Watches the `given` members, and the others of their cluster at their advertised URLs.
    ///
    /// # Errors
    /// None of them answers, or they are of several clusters.
    pub async fn find(
        given: Vec<Member>,
        interval: Duration,
        depth: u32,
    ) -> Result<Cluster, String> {
        let statuses = join_all(given.iter().map(Member::status)).await;
        let headers = || statuses.iter().flatten().filter_map(|status| status.header);
        let Some(first) = headers().next() else {
            let errors =
                statuses.iter().filter_map(|status| Some(status.as_ref().err()?.to_string()));
            return Err(Vec::from_iter(errors).join("; "));
        };
        if headers().any(|header| header.cluster_id != first.cluster_id) {
            return Err(
                "the endpoints are of several clusters or keyspaces; name those of one".into()
            );
        }
        let (watched, listed, depth) = (Vec::new(), Vec::new(), watch::Sender::new(depth));
        let mut cluster = Cluster { watched, listed, interval, depth, patience: FIRST_PATIENCE };
        for (member, status) in given.into_iter().zip(&statuses) {
            cluster.add(member, status.as_ref().map_or(0, id_of), true);
        }
        cluster.follow_member_list().await;
        Ok(cluster)
    }

    /// Sets the depth of the prefixes from the next report on.
    pub fn depth(&self) -> watch::Sender<u32> {
        self.depth.clone()
    }

    /// Waits for the end of an interval.
    pub async fn next_report(&mut self) -> Report {
        let deadline =
            Instant::now() + self.interval + std::mem::replace(&mut self.patience, PATIENCE);
        let activities = join_all(self.watched.iter_mut().map(|watched| async move {
            match timeout_at(deadline, watched.activity.changed()).await {
                Ok(Ok(())) => watched.activity.borrow_and_update().clone(),
                _ => Err(format!("{}: no answer", watched.member)),
            }
        }));
        let activities = activities.await;
        let statuses =
            join_all(self.watched.iter().map(|watched| status_of(&watched.member))).await;
        let mut members: Vec<MemberReport> = Vec::new();
        for ((watched, activity), status) in self.watched.iter_mut().zip(activities).zip(statuses) {
            watched.id = status.as_ref().map_or(watched.id, id_of);
            // Two endpoints may lead to one member, whose load must count once.
            if watched.id == 0 || members.iter().all(|member| member.id != watched.id) {
                let listed = self.listed.iter().find(|listed| listed.id == watched.id);
                let name = listed.map(|listed| listed.name.clone()).unwrap_or_default();
                let endpoint = watched.member.to_string();
                members.push(MemberReport { id: watched.id, name, endpoint, status, activity });
            }
        }
        for listed in &self.listed {
            if members.iter().all(|member| member.id != listed.id) {
                members.push(MemberReport::unreachable(listed));
            }
        }
        self.follow_member_list().await;
        Report::new(members, self.interval)
    }

    fn add(&mut self, member: Member, id: u64, is_given: bool) {
        if id != 0 && self.watched.iter().any(|watched| watched.id == id) {
            return;
        }
        let (member, (sender, activity)) = (Arc::new(member), watch::channel(Err(String::new())));
        let task =
            tokio::spawn(follow(member.clone(), self.interval, self.depth.subscribe(), sender));
        self.watched.push(Watched { member, id, is_given, activity, task });
    }

    /// Adds the members that have joined, and drops those that were removed.
    async fn follow_member_list(&mut self) {
        let asked = self.watched.iter().map(|watched| Box::pin(watched.member.members()));
        let Ok(Ok((mut listed, _))) =
            timeout(self.patience, futures_util::future::select_ok(asked)).await
        else {
            return;
        };
        listed.truncate(MEMBERS_MAX);
        self.watched
            .retain(|watched| watched.is_given || listed.iter().any(|it| it.id == watched.id));
        for member in &listed {
            let urls = &member.client_ur_ls;
            let is_at = |watched: &&mut Watched| {
                watched.id == 0 && urls.contains(&watched.member.to_string())
            };
            self.watched.iter_mut().filter(is_at).for_each(|watched| watched.id = member.id);
            if let Some(other) = urls.iter().find_map(|url| self.watched[0].member.sibling(url)) {
                self.add(other, member.id, false);
            }
        }
        self.listed = listed;
    }
}

fn id_of(status: &StatusResponse) -> u64 {
    status.header.map_or(0, |header| header.member_id)
}

async fn status_of(member: &Member) -> Result<StatusResponse, String> {
    let answer =
        timeout(PATIENCE, member.status()).await.map_err(|_| format!("{member}: no answer"))?;
    answer.map_err(|error| error.to_string())
}

/// Publishes each report of a member, or once in each interval why there is none.
async fn follow(
    member: Arc<Member>,
    interval: Duration,
    mut depth: watch::Receiver<u32>,
    out: watch::Sender<Activity>,
) {
    let interval_ms = u32::try_from(interval.as_millis()).unwrap_or(u32::MAX);
    loop {
        let request = TopRequest { interval_ms, depth: *depth.borrow_and_update() };
        let receive = async {
            let (_, mut responses) = member.top(request, interval).await?;
            while let Some(response) = responses.next().await? {
                out.send_modify(|activity| *activity = Ok(response));
            }
            Ok::<(), CallError>(())
        };
        tokio::select! {
            Ok(()) = depth.changed() => {}
            ended = receive => {
                sleep(interval).await;
                let cause = match ended {
                    Ok(()) => format!("{member}: the call has ended"),
                    Err(error) => error.to_string(),
                };
                out.send_modify(|activity| *activity = Err(cause));
            }
        }
    }
}
