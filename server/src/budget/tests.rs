//! The charges and size of the budget, and waiting and shedding over two shares in simulated time.

use std::cell::RefCell;
use std::time::Duration;

use ringbolt_io::Io;
use ringbolt_io::sim::{SimConfig, World};

use super::*;

const MIB: usize = 1 << 20;
const SETTLE: Duration = Duration::from_millis(20);

/// Runs `test` with two shares of one budget of 64 MiB.
fn with_shares(test: impl AsyncFnOnce(Io, [Rc<BudgetShare>; 2]) + 'static) {
    let mut world = World::new(1, SimConfig::default());
    let (machine, done) = (world.add_machine(), Rc::new(Cell::new(false)));
    let finished = done.clone();
    world.start(machine, |io| {
        let (inner, budget) = (io.clone(), Budget::new(64 << 20, None, 2));
        io.spawn("test", async move {
            test(inner, [budget.share(), budget.share()]).await;
            finished.set(true);
        });
    });
    assert!(world.run_until(Duration::from_secs(60), |_| done.get()), "the test hangs");
}

/// The room is the part of the budget that the watchers leave.
#[test]
fn watchers_take_room_and_other_charges_use_it() {
    let share = BudgetShare::new(1600);
    let _watchers = Charge::new(&share, Owner::Watchers, 800);
    let output = Charge::new(&share, Owner::Output, 700);
    assert_eq!(share.fill().used_and_room(), (700, 800));
    assert!(share.is_output_excessive() && !share.are_calls_excessive());
    drop(output);
    assert_eq!((share.fill().used_and_room(), share.usage()), ((0, 800), [0, 0, 0, 800]));
}

/// Each of many shares sees the charges of all, never too few and at most 1/64 too many.
#[test]
fn all_shares_charge_one_budget() {
    let budget = Budget::new(64 << 20, None, 64);
    let shares: Vec<_> = (0..64).map(|_| budget.share()).collect();
    let charges: Vec<_> = shares.iter().map(|it| Charge::new(it, Owner::Calls, MIB)).collect();
    let (used, room) = shares[0].fill().used_and_room();
    assert!((64 * MIB..=65 * MIB).contains(&used) && room == 64 * MIB, "{used} of {room}");
    drop(charges);
    assert!(shares[0].fill().used_and_room().0 <= MIB);
    drop(shares);
    assert_eq!(budget.share().fill().used_and_room().0, 0);
}

/// A process with this limit, whose stores leave `free_mib`.
fn memory(
    limit_mib: u64,
    free_mib: &Arc<AtomicUsize>,
    resident_bytes: fn() -> u64,
) -> super::Measure {
    let free_mib = free_mib.clone();
    Box::new(move || Memory {
        limit_bytes: limit_mib << 20,
        is_shared: false,
        free_bytes: (free_mib.load(Ordering::Relaxed) * MIB) as u64,
        resident_bytes: resident_bytes(),
    })
}

/// Under a limit of 1024 MiB, the budget and the largest result (both in MiB) grow and shrink with
/// the free memory, up to their ceilings.
#[test]
fn size_of_the_budget() {
    let sizes = |configured: u64, free: usize, is_shared, resident| {
        let memory = memory(1024, &Arc::new(free.into()), resident);
        let memory = Box::new(move || Memory { is_shared, ..memory() });
        let share = Budget::new(configured << 20, Some(memory), 1).share();
        (share.bytes() / MIB, share.result_bytes_max() / MIB)
    };
    assert_eq!(sizes(0, 992, false, || 0), (496, 496));
    assert_eq!(sizes(0, 992, true, || 0), (256, 256));
    assert_eq!(sizes(400, 992, true, || 0), (400, 400));
    assert_eq!(sizes(5, 992, false, || 0), (5, 256));
    assert_eq!(sizes(400, 64, false, || 0), (32, 48));
    assert_eq!(sizes(0, 500, false, || 960 << 20), (32, 32));
    assert_eq!(sizes(0, 0, false, || 0), (8, 8));
    assert_eq!(sizes(0, 992, false, || 924 << 20).0, 50);
}

#[test]
fn the_budget_follows_a_new_limit() {
    let mib = Arc::new(AtomicUsize::new(128));
    let own = mib.clone();
    let measure = move || memory(own.load(Ordering::Relaxed) as u64, &own, || 0)();
    let budget = Budget::new(0, Some(Box::new(measure)), 1);
    for limit in [1024, 256] {
        mib.store(limit, Ordering::Relaxed);
        budget.resize();
        assert_eq!(budget.share().bytes(), limit / 2 * MIB);
    }
}

/// Clients hold all of their 32 MiB. As the process nears the NOSPACE alarm at 960 MiB, their
/// allowance shrinks, by at most half.
#[test]
fn the_budget_shrinks_before_the_alarm() {
    let residents: [fn() -> u64; 3] = [|| 948 << 20, || 958 << 20, || 990 << 20];
    let allowed =
        |resident| memory(1024, &Arc::new(64.into()), resident)().allowed_bytes(32 * MIB).0;
    assert_eq!(residents.map(allowed), [32 * MIB, 22 * MIB, 16 * MIB]);
}

/// EV1 to EV3: after the store has grown, the largest clients of both shards are evicted until the
/// rest fits. None is evicted if the process has room after all, or if the clients are not what
/// holds the memory.
#[test]
fn clients_give_way_to_a_growing_store() {
    let [short, ample]: [fn() -> u64; 2] = [|| 800 << 20, || 600 << 20];
    let all = [40, 1, 15, 2, 6];
    for (resident, others, left) in
        [(short, 0, [0, 1, 0, 2, 6]), (ample, 0, all), (short, 600, all)]
    {
        with_shares(async move |io, _| {
            let free = Arc::new(AtomicUsize::new(992));
            let budget = Budget::new(0, Some(memory(1024, &free, resident)), 2);
            let (shares, mut clients) = ([budget.share(), budget.share()], Vec::new());
            let _others = Charge::new(&shares[0], Owner::Calls, others * MIB);
            for (share, size) in shares.iter().cycle().zip(all) {
                let client =
                    Rc::new(Client(Charge::new(share, Owner::Watchers, size * MIB).into()));
                let occupant: Rc<dyn Occupant> = client.clone();
                clients.push((client, share.occupy(&io, Rc::downgrade(&occupant))));
            }
            io.sleep(Duration::from_secs(1)).await;
            let overdraft = shares[0].try_overdraw(Need::Result, 10 * MIB, io.now());
            free.store(40, Ordering::Relaxed);
            io.sleep(Duration::from_secs(1)).await;
            let held: Vec<_> = clients.iter().map(|(it, _)| it.held_bytes() / MIB).collect();
            assert_eq!((held, shares[1].bytes()), (left.to_vec(), 20 * MIB));
            drop(overdraft);
            assert_eq!(
                shares[0].fill().used_and_room().0,
                others * MIB,
                "it releases what it counted"
            );
        });
    }
}

/// When many old clients are evicted for lack of memory, a single new client of the same size is
/// spared, on whichever shard it is. Twenty new clients are not spared.
#[test]
fn a_passing_request_is_not_evicted_with_a_crowd_of_its_size() {
    for (share, count, is_spared) in [(0, 1, true), (1, 1, true), (1, 20, false)] {
        with_shares(async move |io, _| {
            let free = Arc::new(AtomicUsize::new(256));
            let budget = Budget::new(0, Some(memory(1024, &free, || 800 << 20)), 2);
            let shares = [budget.share(), budget.share()];
            let connect = |share: &Rc<BudgetShare>| {
                let client = Rc::new(Client(Charge::new(share, Owner::Calls, MIB / 2).into()));
                let occupant: Rc<dyn Occupant> = client.clone();
                (client, share.occupy(&io, Rc::downgrade(&occupant)))
            };
            let _crowd = Vec::from_iter((0..128).map(|_| connect(&shares[0])));
            io.sleep(Duration::from_secs(1)).await;
            let new = Vec::from_iter((0..count).map(|_| connect(&shares[share])));
            free.store(40, Ordering::Relaxed);
            io.sleep(Duration::from_millis(200)).await;
            assert_eq!(new.iter().all(|(it, _)| it.held_bytes() > 0), is_spared, "{share} {count}");
            assert!(shares[0].fill().used_and_room().0 < 24 * MIB);
        });
    }
}

/// BU2, BU3: the overdraft goes to the oldest waiter of both shards, whatever its size, and freed
/// memory goes to the smallest waiter. A result does not wait for the overdraft that is meant for
/// requests.
#[test]
fn every_waiter_is_served() {
    with_shares(async |io, [first, second]| {
        let full = Charge::new(&first, Owner::Output, 32 * MIB);
        let granted: Rc<RefCell<Vec<Charge>>> = Rc::default();
        for (share, size) in [(&first, 1), (&second, 200), (&first, 30), (&first, 2)] {
            let (share, inner, granted) = (share.clone(), io.clone(), granted.clone());
            io.spawn("waiter", async move {
                let charge = share.reserve(&inner, Need::Request, size * MIB).await;
                granted.borrow_mut().push(charge);
            });
            io.sleep(SETTLE).await;
        }
        let sizes = || granted.borrow().iter().map(|it| it.bytes() / MIB).collect::<Vec<_>>();
        assert_eq!(sizes(), [1]);
        assert!(first.reserve(&io, Need::Result, MIB).await.is_overdraft());
        granted.take();
        io.sleep(SETTLE).await;
        assert_eq!(sizes(), [200]);
        assert!(first.fill().must_pause_busy_connections() && !first.fill().is_overloaded());
        drop(full);
        io.sleep(Duration::from_secs(1)).await;
        assert_eq!((sizes(), second.is_starved(io.now())), (vec![200, 2], true));
        granted.take();
        io.sleep(SETTLE).await;
        assert_eq!((sizes(), second.is_starved(io.now())), (vec![30], false));
    });
}

struct Client(RefCell<Charge>);

impl Holder for Client {
    fn held_bytes(&self) -> usize {
        self.0.borrow().bytes()
    }

    fn shed(&self, bytes: usize) {
        let left = self.held_bytes() - bytes;
        self.0.borrow_mut().set(left);
    }
}

impl Occupant for Client {
    fn occupied_bytes(&self) -> usize {
        self.held_bytes()
    }

    fn evict(&self) {
        self.shed(self.held_bytes());
    }
}

/// The largest holder is shed, although the pressure rose on another shard, and only as far as
/// needed.
#[test]
fn the_largest_holder_of_any_share_is_shed() {
    with_shares(async |io, [first, second]| {
        let mut clients = Vec::new();
        for (share, size) in [(&second, 40 * MIB), (&first, 10 * MIB), (&first, 8 * MIB)] {
            let client = Rc::new(Client(RefCell::new(Charge::new(share, Owner::Output, size))));
            let holder: Rc<dyn Holder> = client.clone();
            clients.push((client, share.register(&io, Rc::downgrade(&holder))));
            io.sleep(SETTLE).await;
        }
        io.sleep(Duration::from_secs(5)).await;
        let held: Vec<_> = clients.iter().map(|(client, _)| client.held_bytes() / MIB).collect();
        assert_eq!(held, [29, 10, 8]);
    });
}

#[test]
fn the_allowance_passes_a_steady_client_but_no_burst() {
    let (share, start) = (BudgetShare::new(1 << 20), MonoTime(1 << 40));
    let passed = |now| (0..1000).filter(|_| share.take_allowance(now, 64 * 1024)).count();
    assert_eq!((passed(start), passed(start + RESPONSE_ALLOWANCE_INTERVAL / 2)), (4, 0));
    assert!(share.take_allowance(start + RESPONSE_ALLOWANCE_INTERVAL, 1 << 20));
    assert_eq!(passed(start + RESPONSE_ALLOWANCE_INTERVAL), 0);
}
