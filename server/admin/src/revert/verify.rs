//! Whether the objects that a revert has written stay.

use ringbolt_server::cli::progress;

use super::cluster::Cluster;
use super::limits::LEVEL_PAUSE;
use super::object::Metadata;
use super::plan::Plan;
use super::view::View;
use crate::backup::warn;
use crate::text::KeySample;

/// Gives Kubernetes time to act, and reads each object again.
pub fn run(cluster: &Cluster, plan: &Plan) -> Result<(), String> {
    if plan.spool.objects().next().is_none() {
        return Ok(());
    }
    let bar = progress::count("checking that the objects stay", None);
    std::thread::sleep(LEVEL_PAUSE);
    let (live, mut writes) = (View::live(cluster)?, bar.wrap_iter(plan.spool.objects()).peekable());
    let [mut lost, mut replaced]: [KeySample; 2] = Default::default();
    for range in &plan.written_ranges {
        let mut cursor = live.cursor(range);
        while let Some(write) = writes.next_if(|it| it.iter().all(|it| range.contains(&it.key))) {
            let write = write?;
            while let Some(other) = cursor.peek()?.filter(|key| *key < write.key) {
                cursor.take(&other);
            }
            let stays = cursor.take(&write.key).is_some_and(|kv| {
                let both = Metadata::of(&kv.value).zip(write.metadata.as_ref());
                both.is_none_or(|(now, old)| now.uid == old.uid && !now.is_terminating)
            });
            if !stays {
                if plan.is_replaceable(&write) { &mut replaced } else { &mut lost }.add(&write.key);
            }
        }
    }
    bar.finish_and_clear();
    replaced
        .after("controllers have replaced or removed these restored objects")
        .inspect(|text| warn(text));
    lost.after("Kubernetes deletes objects again").map_or(Ok(()), |text| {
        Err(text + ". Repeat the command, unless they have expired or lost their owner or node")
    })
}
