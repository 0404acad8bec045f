//! Which objects continue which, judged by their names.
//!
//! An index alone identifies nothing: after a restore or a loss the indexes of a cluster start
//! again, under the same cluster id. A segment therefore continues a position only if it starts at
//! that index with that rolling hash. A position may also lie inside a segment, as that of a full
//! backup does, or the end of another runner's segment. Then the names show only that the two could
//! belong together ([`Link`]), and the replay proves it by the next hash in the segment.
//!
//! A mixed cluster has no hash that could prove a link. Its segment continues only the very
//! position that it was requested after, which the time identifies to the nanosecond.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ringbolt_proto::ringboltpb::Position;

use super::limits::CLOCK_SKEW_NS;
use super::name::{Foreign, Object, Start, has_hash, is_same_entry, is_same_state};
use super::order::Order;

/// The objects at a location, at the time of one listing.
#[derive(Debug, Default)]
pub struct Catalog {
    clusters: BTreeMap<u64, Chains>,
    unknown: Vec<String>,
}

/// The objects (full backups and log segments) of one cluster, by ascending end index. An object's
/// *number* is its index in that list, and is higher than the numbers of all objects that it
/// continues.
#[derive(Debug, Default)]
pub struct Chains {
    objects: Vec<Object>,
    orders: Vec<Order>,
}

/// How well a segment fits a position, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Link {
    /// The segment starts there.
    Exact,
    /// The position is inside the segment by index, term, revision and time.
    Inside,
    /// Inside the segment by index, term and revision, but not by time or history id: a clock was
    /// wrong, the id changed in the segment, or the two are of different histories. The segment is
    /// worth keeping and trying, but a restore from it cannot be promised.
    Doubtful,
}

/// For each object, its best *route*: the full backup and the log segments that a restore replays
/// to reach the object's end.
#[derive(Debug)]
pub struct Routes {
    steps: Vec<Option<Step>>,
    /// For each object that continues several objects equally well, the numbers of those objects.
    /// This happens when two runners (`backup run` processes) write to one location.
    ties: BTreeMap<usize, Vec<usize>>,
}

#[derive(Clone, Copy, Debug)]
struct Step {
    previous: Option<usize>,
    full: usize,
    is_doubtful: bool,
}

impl Catalog {
    /// Sorts the names and sizes of a listing.
    #[must_use]
    pub fn new(listed: impl IntoIterator<Item = (String, u64)>) -> Catalog {
        let mut catalog = Catalog::default();
        for (name, bytes) in listed {
            match Object::parse(&name, bytes) {
                Some(object) => {
                    let chains = catalog.clusters.entry(object.end.cluster_id).or_default();
                    chains.objects.push(object);
                }
                None => catalog.unknown.push(name),
            }
        }
        for chains in catalog.clusters.values_mut() {
            let objects = &mut chains.objects;
            objects.sort_by(|a, b| (a.end.index, &a.name).cmp(&(b.end.index, &b.name)));
            chains.orders = chains.find_orders();
        }
        catalog.unknown.sort();
        catalog
    }

    /// The ids of the clusters that have objects here, ascending.
    #[must_use]
    pub fn clusters(&self) -> Vec<u64> {
        self.clusters.keys().copied().collect()
    }

    /// The objects of each cluster. None of the lists is empty.
    pub fn chains(&self) -> impl Iterator<Item = &Chains> {
        self.clusters.values()
    }

    /// The names in `full/` and `log/` that this release cannot parse. They are never deleted.
    #[must_use]
    pub fn unknown(&self) -> &[String] {
        &self.unknown
    }

    /// The unknown objects that seem to be backups of a later release.
    pub fn foreign(&self) -> impl Iterator<Item = Foreign<'_>> {
        self.unknown.iter().filter_map(|name| Foreign::parse(name))
    }

    /// The newest position of a cluster that a full backup and the log after it reach.
    #[must_use]
    pub fn resume_point(&self, cluster_id: u64) -> Option<Position> {
        let chains = self.clusters.get(&cluster_id)?;
        let routes = chains.routes(|_, _| true);
        Some(chains.objects[chains.newest(|number| routes.is_certain(number))?].end)
    }

    /// Whether the state of `position` can be restored.
    #[must_use]
    pub fn reaches(&self, position: &Position) -> bool {
        let Some(chains) = self.clusters.get(&position.cluster_id) else { return false };
        let routes = chains.routes(|_, _| true);
        let mut objects = chains.objects.iter().enumerate();
        objects.any(|(number, it)| is_same_state(&it.end, position) && routes.reaches(number))
    }

    /// The newest full backup of a cluster.
    #[must_use]
    pub fn newest_full(&self, cluster_id: u64) -> Option<&Object> {
        let chains = self.clusters.get(&cluster_id)?;
        Some(&chains.objects[chains.newest(|number| chains.objects[number].is_full())?])
    }

    /// The logical time and index of a cluster's newest object. The next object must sort after it.
    #[must_use]
    pub fn last_order(&self, cluster_id: u64) -> Option<Order> {
        self.clusters.get(&cluster_id)?.orders.iter().copied().max()
    }

    /// The stored size of the log that continues a full backup of this catalog.
    #[must_use]
    pub fn log_bytes_after(&self, full: &Object) -> u64 {
        let Some(chains) = self.clusters.get(&full.end.cluster_id) else { return 0 };
        let Some(number) = chains.objects.iter().position(|other| other == full) else { return 0 };
        let objects = chains.objects.iter().zip(chains.descendants(number, Link::Inside));
        objects.skip(number + 1).filter(|(_, follows)| *follows).map(|(log, _)| log.bytes).sum()
    }
}

impl Chains {
    /// The objects, by number.
    #[must_use]
    pub fn objects(&self) -> &[Object] {
        &self.objects
    }

    /// The id of the cluster.
    #[must_use]
    pub fn cluster_id(&self) -> u64 {
        self.objects[0].end.cluster_id
    }

    /// When the state at the end of an object arose, relative to the others.
    #[must_use]
    pub fn order(&self, number: usize) -> Order {
        self.orders[number]
    }

    fn find_orders(&self) -> Vec<Order> {
        let mut orders = Vec::from_iter(self.objects.iter().map(Object::own_order));
        for (number, Object { end, .. }) in self.objects.iter().enumerate() {
            for (previous, _) in self.predecessors(number).filter(|it| it.1 != Link::Doubtful) {
                orders[number] = orders[number].max(orders[previous].continued_by(end));
            }
            if self.objects[number].is_full() || orders[number].time_ns == end.time_ns {
                continue;
            }
            // Earlier releases wrote no logical time into the name of a full backup. If this
            // segment ends at such a backup, the backup inherits the segment's order.
            let others = self.objects[..number].iter().enumerate().rev();
            for (other, object) in others.take_while(|(_, it)| it.end.index == end.index) {
                if is_same_state(&object.end, end) && is_same_entry(&object.end, end) {
                    orders[other] = orders[other].max(orders[number]);
                }
            }
        }
        orders
    }

    /// The numbers of the objects whose end the segment `number` continues.
    pub fn predecessors(&self, number: usize) -> impl Iterator<Item = (usize, Link)> {
        let segment = &self.objects[number];
        let first_at = |index| self.objects.partition_point(|object| object.end.index < index);
        let range = |start: u64| first_at(start)..first_at(segment.end.index);
        let others = segment.after.map_or(0..0, |start| range(start.index));
        others.filter_map(move |other| {
            let position = &self.objects[other].end;
            let link = Link::of(position, segment)?;
            let is_twin = link == Link::Exact && self.is_later_twin(position, segment);
            Some((other, if is_twin { Link::Doubtful } else { link }))
        })
    }

    /// Whether `position` has the state that `segment` starts at, but belongs to a later history,
    /// which the segment does not continue. A cluster that is started twice from one copy or
    /// snapshot passes through equal states, but by entries with different digests.
    fn is_later_twin(&self, position: &Position, segment: &Object) -> bool {
        let Some(start) = segment.after.filter(|start| start.time_ns < position.time_ns) else {
            return false;
        };
        let first = self.objects.partition_point(|object| object.end.index < start.index);
        let ends = self.objects[first..].iter().map(|object| &object.end);
        let origin = ends
            .take_while(|end| end.index == start.index)
            .filter(|end| end.rolling_hash == start.hash && end.time_ns <= start.time_ns)
            .max_by_key(|end| end.time_ns);
        match (origin.map_or(0, |origin| origin.entry_digest), position.entry_digest) {
            (0, _) | (_, 0) => segment.end.time_ns.saturating_add(CLOCK_SKEW_NS) < position.time_ns,
            (theirs, ours) => theirs != ours,
        }
    }

    /// Finds the routes whose every step `allows(previous, object)`; a full backup has no previous
    /// object. A route without a doubtful link is best, then the one with the shortest log.
    #[must_use]
    pub fn routes(&self, allows: impl Fn(Option<usize>, usize) -> bool) -> Routes {
        let mut steps: Vec<Option<Step>> = Vec::with_capacity(self.objects.len());
        let mut ties = BTreeMap::new();
        for (number, object) in self.objects.iter().enumerate() {
            let start = (object.is_full() && allows(None, number)).then_some(Step {
                previous: None,
                full: number,
                is_doubtful: false,
            });
            let ways = self.predecessors(number).filter_map(|(previous, link)| {
                let before = steps[previous].filter(|_| allows(Some(previous), number))?;
                let is_doubtful = before.is_doubtful || link == Link::Doubtful;
                Some((Step { previous: Some(previous), full: before.full, is_doubtful }, link))
            });
            let ways: Vec<(Step, Link)> = ways.collect();
            let rank = |(step, link): &&(Step, Link)| (step.is_doubtful, Reverse(step.full), *link);
            let best = ways.iter().min_by_key(rank);
            let equals = ways.iter().filter(|way| Some(rank(way)) == best.as_ref().map(rank));
            if equals.clone().count() > 1 {
                ties.insert(number, equals.filter_map(|(step, _)| step.previous).collect());
            }
            steps.push(start.or(best.map(|(step, _)| *step)));
        }
        Routes { steps, ties }
    }

    /// The number of the newest object, by logical time, among those for which `counts` is true.
    #[must_use]
    pub fn newest(&self, counts: impl Fn(usize) -> bool) -> Option<usize> {
        let numbers = (0..self.objects.len()).filter(|number| counts(*number));
        numbers.max_by_key(|number| (self.orders[*number], self.objects[*number].end.time_ns))
    }

    /// The object that the cluster had reached when its clock showed `time_ns`.
    #[must_use]
    pub fn last_at(&self, time_ns: u64) -> Option<usize> {
        let counts = |number: usize| self.objects[number].end.time_ns <= time_ns;
        let numbers = (0..self.objects.len()).filter(|number| counts(*number));
        let latest = numbers.max_by_key(|number| self.objects[*number].end.time_ns)?;
        let follows = self.descendants(latest, Link::Inside);
        (latest..self.objects.len()).rfind(|number| follows[*number] && counts(*number))
    }

    /// Whether the time at the end of an object selects its state. It may not if a clock has gone
    /// back across that time.
    #[must_use]
    pub fn has_unique_time(&self, number: usize) -> bool {
        let (end, own) = (&self.objects[number].end, self.orders[number]);
        self.objects.iter().zip(&self.orders).all(|(other, order)| {
            (*order <= own) == (other.end.time_ns <= end.time_ns) || is_same_state(&other.end, end)
        })
    }

    /// The restorable object with the highest revision, if that is above the one of `number`.
    #[must_use]
    pub fn highest_above(&self, number: usize, routes: &Routes) -> Option<usize> {
        let end = |number: usize| &self.objects[number].end;
        let higher = |other: &usize| end(*other).revision > end(number).revision;
        let certain = (0..self.objects.len()).filter(|other| routes.is_certain(*other));
        certain.filter(higher).max_by_key(|other| (end(*other).revision, self.orders[*other]))
    }

    /// For each object, whether it is `origin` or continues it over links no worse than `worst`.
    #[must_use]
    pub fn descendants(&self, origin: usize, worst: Link) -> Vec<bool> {
        let mut follows = vec![false; self.objects.len()];
        follows[origin] = true;
        for number in origin + 1..self.objects.len() {
            let mut links = self.predecessors(number);
            follows[number] = links.any(|(previous, link)| follows[previous] && link <= worst);
        }
        follows
    }

    /// For each object, whether it is `last` or leads to it without a doubtful link.
    #[must_use]
    pub fn ancestors(&self, last: usize) -> Vec<bool> {
        let mut leads = vec![false; self.objects.len()];
        leads[last] = true;
        for number in (0..=last).rev() {
            if leads[number] {
                let links = self.predecessors(number).filter(|(_, link)| *link != Link::Doubtful);
                links.for_each(|(previous, _)| leads[previous] = true);
            }
        }
        leads
    }

    /// True if the cluster was at a lower index after this object had ended, which means that a
    /// newer history has replaced the object's.
    #[must_use]
    pub fn is_superseded(&self, number: usize) -> bool {
        let (order, time_ns) = (self.orders[number], self.objects[number].end.time_ns);
        self.objects[..number].iter().zip(&self.orders).any(|(other, later)| {
            let is_close = other.end.time_ns.abs_diff(time_ns) <= CLOCK_SKEW_NS;
            later.index < order.index && *later > order && !is_close
        })
    }
}

impl Link {
    /// How `segment` continues `position`, if it can.
    #[must_use]
    pub fn of(position: &Position, segment: &Object) -> Option<Link> {
        let (start, end) = (segment.after?, segment.end);
        if !has_hash(position) || !has_hash(&end) {
            return (Start::of(position) == start).then_some(Link::Exact);
        }
        if position.index == start.index {
            return (position.rolling_hash == start.hash).then_some(Link::Exact);
        }
        let is_inside = (start.index..end.index).contains(&position.index)
            && (start.revision..=end.revision).contains(&position.revision)
            && position.term <= end.term;
        let times_ns =
            start.time_ns.saturating_sub(CLOCK_SKEW_NS)..=end.time_ns.saturating_add(CLOCK_SKEW_NS);
        let is_in_time = times_ns.contains(&position.time_ns);
        let may_share_history = position.history_id == 0 || position.history_id == end.history_id;
        is_inside.then_some(if is_in_time && may_share_history {
            Link::Inside
        } else {
            Link::Doubtful
        })
    }
}

impl Routes {
    /// True if the object has a route.
    #[must_use]
    pub fn reaches(&self, number: usize) -> bool {
        self.steps[number].is_some()
    }

    /// True if the object has a route without a doubtful link.
    #[must_use]
    pub fn is_certain(&self, number: usize) -> bool {
        self.steps[number].is_some_and(|step| !step.is_doubtful)
    }

    /// The object before this one on its route.
    #[must_use]
    pub fn previous(&self, number: usize) -> Option<usize> {
        self.steps[number]?.previous
    }

    /// The route to an object: a full backup, then segments.
    #[must_use]
    pub fn to(&self, number: usize) -> Option<Vec<usize>> {
        self.to_over(number, |_| false)
    }

    /// As [`Routes::to`], but among equally good previous objects it takes one that it `prefers`.
    #[must_use]
    pub fn to_over(&self, number: usize, prefers: impl Fn(usize) -> bool) -> Option<Vec<usize>> {
        self.steps[number]?;
        let previous = |number: &usize| {
            let mut equals = self.ties.get(number).into_iter().flatten().copied();
            equals.find(|other| prefers(*other)).or(self.previous(*number))
        };
        let mut route: Vec<usize> = std::iter::successors(Some(number), previous).collect();
        route.reverse();
        Some(route)
    }
}
