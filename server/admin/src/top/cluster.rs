//! Asks each member that the observer has found for its activity.
//!
//! Each member has a task that keeps its `Top` call open, so a dead one delays no other.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use ringbolt_connect::url::Url;
use ringbolt_health::{Observer, State, Verdict, View};
use ringbolt_proto::ringboltpb::TopRequest;
use tokio::sync::watch;
use tokio::task::{JoinHandle, block_in_place};
use tokio::time::{Instant, sleep, timeout_at};

use super::report::{Activity, Report};
use crate::client::{CallError, Member};

/// How long a report waits for a member's activity, beyond the interval.
const PATIENCE: Duration = Duration::from_secs(1);
/// How long the first report waits for a member's activity, beyond the interval. It is longer than
/// [`PATIENCE`], because it includes connecting and logging in.
const FIRST_PATIENCE: Duration = Duration::from_secs(8);

/// The members that are being watched.
pub struct Cluster {
    observer: Observer,
    /// By member ID.
    watched: BTreeMap<u64, Watched>,
    interval: Duration,
    depth: watch::Sender<u32>,
    patience: Duration,
}

struct Watched {
    url: Url,
    activity: watch::Receiver<Activity>,
    task: JoinHandle<()>,
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Cluster {
    /// Finds the members, and begins to watch those that answer. Call it inside the runtime.
    ///
    /// # Errors
    /// No endpoint answers, or the endpoints are of several clusters.
    pub fn find(mut observer: Observer, interval: Duration, depth: u32) -> Result<Cluster, String> {
        let mut view = observer.first_look();
        if view.clusters == 0 && view.members.is_empty() {
            // Look a second time. `top` is meant for overloaded members, so it gives them more time
            // than `status` does.
            view = observer.look();
        }
        let verdict = Verdict::of(&view);
        if verdict.state == State::Unknown {
            let causes = verdict.causes.iter().map(|it| format!("{} {}", it.cause, it.next_step));
            return Err(crate::text::printable(&Vec::from_iter(causes).join(" ")));
        }
        let (watched, depth) = (BTreeMap::new(), watch::Sender::new(depth));
        let mut cluster = Cluster { observer, watched, interval, depth, patience: FIRST_PATIENCE };
        cluster.watch(&view);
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
        if self.watched.is_empty() {
            sleep(self.interval).await;
        }
        let activities = join_all(self.watched.iter_mut().map(|(id, watched)| async move {
            match timeout_at(deadline, watched.activity.changed()).await {
                Ok(Ok(())) => (*id, watched.activity.borrow_and_update().clone()),
                _ => (*id, Err(format!("{}: no answer", watched.url))),
            }
        }));
        let activities = BTreeMap::from_iter(activities.await);
        let view = block_in_place(|| self.observer.look());
        self.watch(&view);
        Report::new(view, activities, self.interval)
    }

    /// Watches exactly the members that have told their status, so that no report waits for others.
    fn watch(&mut self, view: &View) {
        let answering = view.members.iter().filter(|member| member.status.is_some());
        let urls = BTreeMap::from_iter(answering.filter_map(|it| Some((it.id, it.url.as_ref()?))));
        self.watched.retain(|id, watched| urls.get(id) == Some(&&watched.url));
        for (id, url) in urls {
            self.watched.entry(id).or_insert_with(|| {
                let member = Member::new(url.clone(), self.observer.settings().clone());
                let (sender, activity) = watch::channel(Err(String::new()));
                let task =
                    tokio::spawn(follow(member, self.interval, self.depth.subscribe(), sender));
                Watched { url: url.clone(), activity, task }
            });
        }
    }
}

/// Publishes each report of a member, or once in each interval why there is none.
async fn follow(
    member: Result<Member, String>,
    interval: Duration,
    mut depth: watch::Receiver<u32>,
    out: watch::Sender<Activity>,
) {
    let member = match member {
        Ok(member) => member,
        Err(error) => return out.send_modify(|activity| *activity = Err(error)),
    };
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
